//! Lets a front end in the replica's process ask the replica what clients can't.

use std::net::IpAddr;
use std::rc::Rc;

use concoord::without_io::{self, Reply};
use concoord::{Arguments, Error, ObjectName, Status, Value};
use concoord_auth::{Identity, Token};
use concoord_protocol::call::Call;
use concoord_protocol::quota::QuotaStatus;
use tokio::sync::{Mutex, mpsc, oneshot, watch};

use crate::access::Authenticator;
use crate::node::replica_handle::ReplicaHandle;
use crate::task::Task;

type Question = Box<dyn FnOnce(&ReplicaHandle, &Authenticator) + Send>;

/// A replica, as a *front end* sees it: a server for another protocol, on another thread of the same
/// process. A front end makes its ordinary calls with a local client.
///
/// The answers come from the state of this replica, which may lag. They need no other replica.
#[derive(Clone, Debug)]
pub struct LocalReplica {
    questions_tx: mpsc::UnboundedSender<Question>,
    applied: watch::Receiver<u64>,
}

/// The replica's end of a [`LocalReplica`].
#[derive(Debug)]
pub struct FrontEndLink {
    questions_rx: mpsc::UnboundedReceiver<Question>,
    applied: watch::Sender<u64>,
}

impl LocalReplica {
    /// Creates both ends. The link belongs into the configuration of the replica.
    #[must_use]
    pub fn new() -> (Self, FrontEndLink) {
        let (questions_tx, questions_rx) = mpsc::unbounded_channel();
        let (applied_tx, applied) = watch::channel(0);
        (Self { questions_tx, applied }, FrontEndLink { questions_rx, applied: applied_tx })
    }

    /// Runs a read-only method of a built-in or embedded object.
    ///
    /// # Errors
    /// [`Error::Raised`], [`Error::Refusal`]. [`Error::Refused`] while the replica lacks the state of
    /// its cluster, and [`Error::Closed`] once it has ended.
    pub async fn read(
        &self,
        object: ObjectName,
        method: &str,
        arguments: &Arguments,
    ) -> Result<Value, Error> {
        let arguments = arguments.encode().map_err(Error::Encode)?;
        let call = Call { object, method: method.into(), arguments, ..Call::default() };
        let outcome = self.ask(move |replica, _| replica.read_locally(&call)).await?;
        let outcome = outcome.ok_or_else(lacks_state)?;
        without_io::value(Reply::Outcome(outcome, None))
    }

    /// Waits until the replica has applied an entry since this clone has last waited.
    pub async fn applied_more(&mut self) {
        if self.applied.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns the status without a digest, and the quotas.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub async fn status(&self) -> Result<(Status, Option<QuotaStatus>), Error> {
        self.ask(|replica, _| (replica.status_without_digest(), replica.quota_status())).await
    }

    /// Returns the identity in a token that is valid now. The audit log gets a refusal.
    ///
    /// # Errors
    /// [`Error::Denied`], and as for [`LocalReplica::read`].
    pub async fn authenticate(&self, token: Token, from: IpAddr) -> Result<Identity, Error> {
        let checked = self.ask(move |replica, authenticator| {
            // The revocations are part of the state.
            replica.session_secret().ok_or_else(lacks_state)?;
            authenticator.check_token(&token, from).map_err(Error::Denied)
        });
        checked.await?
    }

    /// Returns whether the last part of a dotted name means that class, as in the rights of tokens.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub async fn has_short_name(&self, name: &'static str) -> Result<bool, Error> {
        self.ask(move |replica, _| replica.has_short_name(name)).await
    }

    /// Adds a request that the front end has refused to the audit log, with the name of its client.
    pub async fn record_refusal(&self, from: IpAddr, client: Option<String>, reason: String) {
        // A replica that has ended has no log.
        drop(
            self.ask(move |_, authenticator| authenticator.record_refusal(from, client, &reason))
                .await,
        );
    }

    async fn ask<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&ReplicaHandle, &Authenticator) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (answer_tx, answer_rx) = oneshot::channel();
        let question: Question = Box::new(|replica, authenticator| {
            // The front end may no longer wait.
            if !answer_tx.is_closed() {
                drop(answer_tx.send(ask(replica, authenticator)));
            }
        });
        self.questions_tx.send(question).map_err(|_| Error::Closed)?;
        answer_rx.await.map_err(|_| Error::Closed)
    }
}

fn lacks_state() -> Error {
    Error::Refused("the replica is joining its cluster".into())
}

/// A link that outlives the incarnations of its replica.
pub(crate) struct FrontEnd {
    questions_rx: Mutex<mpsc::UnboundedReceiver<Question>>,
    applied: watch::Sender<u64>,
}

impl FrontEnd {
    pub(crate) fn new(FrontEndLink { questions_rx, applied }: FrontEndLink) -> Rc<Self> {
        Rc::new(Self { questions_rx: Mutex::new(questions_rx), applied })
    }

    /// Answers for an incarnation, until the task is dropped.
    pub(crate) fn answer(
        self: Rc<Self>,
        replica: ReplicaHandle,
        access: Rc<Authenticator>,
    ) -> Task {
        Task::spawn(async move {
            let mut questions_rx = self.questions_rx.lock().await;
            while let Some(question) = questions_rx.recv().await {
                question(&replica, &access);
                // A read may take long. The replica takes its turns in between.
                tokio::task::yield_now().await;
            }
        })
    }

    pub(crate) fn set_applied(&self, index: u64) {
        self.applied.send_if_modified(|applied| std::mem::replace(applied, index) != index);
    }
}
