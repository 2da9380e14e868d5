//! The other end of a connection.

use std::net::IpAddr;
use std::sync::OnceLock;

use tokio::sync::OwnedSemaphorePermit;

use crate::budget::Budget;
use crate::problem::Problem;

pub(crate) struct HttpPeer {
    pub(crate) ip: IpAddr,
    /// Counts the connection towards the budget of its first valid token.
    pub(crate) permit: OnceLock<OwnedSemaphorePermit>,
}

impl HttpPeer {
    /// The connection has shown the token with this budget.
    pub(crate) fn admit(&self, budget: &Budget) -> Result<(), Problem> {
        if self.permit.get().is_none() {
            drop(self.permit.set(budget.charge_connection()?));
        }
        Ok(())
    }
}
