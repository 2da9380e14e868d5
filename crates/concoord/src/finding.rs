//! Lists objects, tests whether one exists, creates it and removes it.

use std::vec;

use concoord_protocol::operation::Operation;
use concoord_protocol::search::Search;

use crate::{Arguments, CallOptions, Client, Error, ObjectName, Value, ValueError};

/// The state of a search, without I/O.
#[derive(Debug)]
pub(crate) struct Pages {
    search: Search,
    page: vec::IntoIter<ObjectName>,
}

impl Pages {
    pub(crate) fn new(search: Search) -> Self {
        Self { search, page: vec::IntoIter::default() }
    }

    /// Returns the call for the next page, if one is needed.
    pub(crate) fn next_call(&self) -> Option<(CallOptions, Arguments)> {
        (self.page.len() == 0 && self.search.limit > 0).then(|| {
            // The cluster refuses the call if it lacks this class.
            let object = ObjectName { class: self.search.class.clone(), name: String::new() };
            (options_for(&object), self.search.to_arguments())
        })
    }

    /// Takes the result of that call. An error ends the search.
    pub(crate) fn add(&mut self, result: Result<Value, Error>) -> Result<(), Error> {
        let malformed =
            || Error::Decode(ValueError::Malformed("a list of names was expected".into()));
        let page = result.and_then(|page| self.search.advance(&page).ok_or_else(malformed));
        self.page = page.inspect_err(|_| self.search.limit = 0)?.into_iter();
        Ok(())
    }

    pub(crate) fn limit(&mut self, count: usize) {
        let page: Vec<_> = self.page.by_ref().take(count).collect();
        self.search.limit = self.search.limit.min(count - page.len());
        self.page = page.into_iter();
    }

    pub(crate) fn next(&mut self) -> Option<Result<ObjectName, Error>> {
        self.page.next().map(Ok)
    }
}

pub(crate) fn options_for(object: &ObjectName) -> CallOptions {
    CallOptions { object: Some(object.clone()), ..CallOptions::default() }
}

/// The objects that [`Client::objects`] finds. It reads each page when it is needed, and ends after
/// an error.
#[derive(Debug)]
pub struct Objects<'a> {
    client: &'a Client,
    pages: Pages,
}

impl Objects<'_> {
    /// Returns at most `count` more objects. Unlike `take`, this also limits the pages.
    #[must_use]
    pub fn limit(mut self, count: usize) -> Self {
        self.pages.limit(count);
        self
    }
}

impl Iterator for Objects<'_> {
    type Item = Result<ObjectName, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while let Some((options, arguments)) = self.pages.next_call() {
            let page = self.client.call_operation(&options, Operation::ListObjects, &arguments);
            if let Err(error) = self.pages.add(page) {
                return Some(Err(error));
            }
        }
        self.pages.next()
    }
}

impl Client {
    /// Returns the objects of a class in the order of their names: those whose names start with
    /// `prefix`, come after `after`, and may be read with the client's token.
    ///
    /// `class` is a dotted name. If it is empty, this lists all classes, and `after` is a name in the
    /// default class, which comes first. An object that is created or removed meanwhile may be listed
    /// or not. Each other one is listed once.
    ///
    /// ```no_run
    /// # fn main() -> Result<(), concoord::Error> {
    /// let client = concoord::Client::connect("127.0.0.1:14000", concoord::Options::default())?;
    /// for object in client.objects("bank.Account", "test-", None) {
    ///     client.remove(&object?)?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn objects(&self, class: &str, prefix: &str, after: Option<&str>) -> Objects<'_> {
        Objects { client: self, pages: Pages::new(Search::new(class, prefix, after)) }
    }

    /// Returns whether an object exists, and does not create it. A built-in object in its initial
    /// state does not exist, unless it was created with arguments or with the cluster.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn exists(&self, ObjectName { class, name }: &ObjectName) -> Result<bool, Error> {
        let class = if class.is_empty() { &self.default_class()? } else { class };
        let mut found = Objects { client: self, pages: Pages::new(Search::exact(class, name)) };
        Ok(found.next().transpose()?.is_some())
    }

    /// Creates an object with the arguments of its constructor. Returns false if it exists.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn create(&self, object: &ObjectName, arguments: &Arguments) -> Result<bool, Error> {
        Ok(self.call_operation(&options_for(object), Operation::Create, arguments)?
            != Value::Bool(false))
    }

    /// Removes an object, and returns whether it existed. Calls that wait there raise
    /// `ObjectRemovedError`.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn remove(&self, object: &ObjectName) -> Result<bool, Error> {
        let (options, arguments) = (options_for(object), Arguments::default());
        Ok(self.call_operation(&options, Operation::Remove, &arguments)? == Value::Bool(true))
    }

    /// Removes an object with its events and its history. Returns whether it existed.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn erase(&self, object: &ObjectName) -> Result<bool, Error> {
        Ok(self.call_operation(&options_for(object), Operation::Erase, &Arguments::default())?
            == Value::Bool(true))
    }

    pub(crate) fn call_operation(
        &self,
        options: &CallOptions,
        operation: Operation,
        arguments: &Arguments,
    ) -> Result<Value, Error> {
        self.call_as(options, operation.method(), arguments, self.options().timeout, &mut || false)
    }
}
