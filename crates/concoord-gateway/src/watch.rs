//! Streams the changes of an object as server-sent events.

use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use concoord::{Arguments, CallOptions, Error, ObjectName, Value};
use concoord_json::{AsJson, Integers};
use concoord_protocol::operation::Operation;
use hyper::http::request::Parts;
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::problem::Problem;
use crate::query::ResultForm;
use crate::reply::{self, HttpReply};
use crate::request::{integers, parameters};
use crate::tokens::TokenClient;

/// Interval of comments in the stream, which keep proxies from closing it.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// The last caller number that a watch has taken. All watches of a token share one session, so the
/// cluster tells them apart by this number. Other calls use 0.
static LAST_CALLER: AtomicU64 = AtomicU64::new(0);

struct HttpWatch {
    token_client: Rc<TokenClient>,
    options: CallOptions,
    form: ResultForm,
    integers: Integers,
    timeout: Duration,
}

/// Starts a watch, and returns the stream of its changes.
pub(crate) async fn start(
    head: &Parts,
    token_client: Rc<TokenClient>,
    class: &str,
    timeout: Duration,
) -> Result<HttpReply, Problem> {
    let [name, plain] = parameters(head, ["name", "plain"])?;
    let (form, integers) = (ResultForm::parse(plain.as_deref())?, integers(head)?);
    let class = token_client.classes_with(class).await?.find(class)?.class.clone();
    let object = ObjectName { class, name: name.unwrap_or_default() };
    let thread = Some(LAST_CALLER.fetch_add(1, Ordering::Relaxed) + 1);
    let options = CallOptions { object: Some(object), thread, ..CallOptions::default() };
    let watch = HttpWatch { token_client, options, form, integers, timeout };
    let step = watch.call(Value::None).await?;
    let (events_tx, events_rx) = mpsc::channel(1);
    spawn_local(async move {
        tokio::select! {
            () = events_tx.closed() => {}
            () = keep_alive(&events_tx) => {}
            Err(problem) = watch.forward(step, &events_tx) => {
                let event = format!("event: error\ndata: {}\n\n", problem.to_json(integers));
                drop(events_tx.send(event.into()).await);
            }
        }
    });
    Ok(reply::events(events_rx))
}

async fn keep_alive(events_tx: &mpsc::Sender<Bytes>) {
    loop {
        sleep(KEEP_ALIVE).await;
        drop(events_tx.send(":\n\n".into()).await);
    }
}

impl HttpWatch {
    /// Sends `ready`, and then all changes after `step`. Ignores send errors, since [`start`]
    /// detects a disconnected client.
    async fn forward(
        &self,
        mut step: Value,
        events_tx: &mpsc::Sender<Bytes>,
    ) -> Result<(), Problem> {
        let mut events = "event: ready\ndata: {}\n\n".to_owned();
        loop {
            if !events.is_empty() {
                let events = self.token_client.budget.charge_reply(std::mem::take(&mut events))?;
                drop(events_tx.send(events).await);
            }
            let Value::List(steps) = self.call(step.clone()).await? else { continue };
            for pair in steps {
                let Value::Tuple(pair) = pair else { continue };
                let Ok([number, Value::List(changes)]) = <[Value; 2]>::try_from(pair) else {
                    continue;
                };
                step = number;
                for change in changes {
                    // Most changes are tuples, which are simpler to read as arrays.
                    let change =
                        if let Value::Tuple(items) = change { Value::List(items) } else { change };
                    let change = self.integers.apply(self.form.write(&change));
                    let data = format!(r#"{{"step":{},"change":{change}}}"#, AsJson(&step));
                    events += &format!("event: change\ndata: {data}\n\n");
                }
            }
        }
    }

    async fn call(&self, argument: Value) -> Result<Value, Error> {
        let arguments = Arguments { positional: vec![argument], keyword: Vec::new() };
        self.token_client
            .client
            .call_as(&self.options, Operation::Watch.method(), &arguments, self.timeout)
            .await
    }
}

/// Ends the watch in the cluster.
impl Drop for HttpWatch {
    fn drop(&mut self) {
        let client = self.token_client.client.clone();
        let options = CallOptions { runs_if_abandoned: true, ..self.options.clone() };
        let arguments = Arguments { positional: vec![Value::Bool(false)], keyword: Vec::new() };
        let timeout = self.timeout;
        tokio::spawn(async move {
            client.call_as(&options, Operation::Watch.method(), &arguments, timeout).await
        });
    }
}
