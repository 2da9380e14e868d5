//! Lists objects, tests whether one exists, creates it and removes it, for tokio.

use std::time::Duration;

use concoord_protocol::operation::Operation;
use concoord_protocol::search::Search;

use super::Client;
use crate::finding::{Pages, options_for};
use crate::session::Query;
use crate::{Arguments, Error, ObjectName, Value, reply};

/// The objects that [`Client::objects`] finds. It reads each page when it is needed, and ends after
/// an error.
#[derive(Debug)]
pub struct Objects<'a> {
    client: &'a Client,
    pages: Pages,
    timeout: Duration,
}

impl Objects<'_> {
    /// Returns at most `count` more objects.
    #[must_use]
    pub fn limit(mut self, count: usize) -> Self {
        self.pages.limit(count);
        self
    }

    /// Returns the next object. If the future is dropped, no object is lost.
    pub async fn next(&mut self) -> Option<Result<ObjectName, Error>> {
        while let Some((options, arguments)) = self.pages.next_call() {
            let method = Operation::ListObjects.method();
            let page = self.client.call_as(&options, method, &arguments, self.timeout).await;
            if let Err(error) = self.pages.add(page) {
                return Some(Err(error));
            }
        }
        self.pages.next()
    }
}

impl Client {
    /// Returns the objects of a class in order, as [`crate::Client::objects`] does.
    #[must_use]
    pub fn objects(&self, class: &str, prefix: &str, after: Option<&str>) -> Objects<'_> {
        self.search(Search::new(class, prefix, after), self.options.timeout)
    }

    /// Like [`Client::objects`], from any position. The crate `concoord-gateway` uses this.
    #[doc(hidden)]
    #[must_use]
    pub fn search(&self, search: Search, timeout: Duration) -> Objects<'_> {
        Objects { client: self, pages: Pages::new(search), timeout }
    }

    /// Returns whether an object exists, as [`crate::Client::exists`] does.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn exists(&self, ObjectName { class, name }: &ObjectName) -> Result<bool, Error> {
        let class = if class.is_empty() {
            &reply::default_class(self.query(Query::Ready).await?)?
        } else {
            class
        };
        let mut found = self.search(Search::exact(class, name), self.options.timeout);
        Ok(found.next().await.transpose()?.is_some())
    }

    /// Creates an object, as [`crate::Client::create`] does.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn create(&self, object: &ObjectName, arguments: &Arguments) -> Result<bool, Error> {
        let (options, method) = (options_for(object), Operation::Create.method());
        Ok(self.call_as(&options, method, arguments, self.options.timeout).await?
            != Value::Bool(false))
    }

    /// Removes an object, as [`crate::Client::remove`] does.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn remove(&self, object: &ObjectName) -> Result<bool, Error> {
        self.delete(object, Operation::Remove).await
    }

    /// Erases an object, as [`crate::Client::erase`] does.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn erase(&self, object: &ObjectName) -> Result<bool, Error> {
        self.delete(object, Operation::Erase).await
    }

    async fn delete(&self, object: &ObjectName, operation: Operation) -> Result<bool, Error> {
        let (options, method) = (options_for(object), operation.method());
        let existed =
            self.call_as(&options, method, &Arguments::default(), self.options.timeout).await?;
        Ok(existed == Value::Bool(true))
    }
}
