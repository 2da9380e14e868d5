//! `concoord logger`: prints the log records that replicas send.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::ControlFlow;

use concoord_protocol::address::{Address, InvalidAddress};
use concoord_server::observe::escape;
use concoord_server::observe::logging::LINE_BYTES_MAX;
use jiff::Timestamp;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::options::listen_address;
use crate::output::{note, say};
use crate::runtime::runtime;
use crate::signals::stop_request;

/// The default port of a logger.
const PORT: u16 = 12000;

/// Maximum number of connected senders: far more than a cluster has members.
const SENDERS_MAX: usize = 256;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    /// Address to listen on
    #[arg(short, long, value_parser = listen_address::host, default_value = "127.0.0.1")]
    addr: SocketAddr,
    /// Port to listen on
    #[arg(short, long, value_parser = crate::options::parse::port_or_any, default_value_t = PORT)]
    port: u16,
}

/// Parses the address at which a replica finds its logger. Its host or its port may be omitted.
pub(crate) fn address(text: &str) -> Result<Address, InvalidAddress> {
    let text = text.trim();
    match text.strip_prefix(':').unwrap_or(text).parse() {
        Ok(port) => Ok((Ipv4Addr::LOCALHOST, port).into()),
        Err(_) => text.parse().or_else(|_| format!("{text}:{PORT}").parse()),
    }
}

/// Prints `TIME SENDER RECORD` for each line that arrives, until Ctrl-C or SIGTERM, or until the
/// reader of the output leaves.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    runtime()?.block_on(async {
        let stop = stop_request()?;
        let mut place = options.addr;
        place.set_port(options.port);
        let listener = TcpListener::bind(place).await.map_err(|error| {
            let message = format!("Cannot bind to {place} ({error})");
            Failure::new(Exit::Bind, message + ": name another address or port with -a and -p")
        })?;
        let address = listener.local_addr().map_err(Failure::failed)?;
        note(format!("LOGGER-{address} is listening; start replicas with -l {address}"));
        tokio::select! {
            result = serve(listener, say) => result.map_err(Failure::failed),
            () = stop => Ok(()),
        }
    })
}

/// Serves senders until `print` returns false, because the reader of the output has left.
async fn serve<P>(listener: TcpListener, print: P) -> io::Result<()>
where
    P: Fn(String) -> bool + Clone + Send + 'static,
{
    let mut senders = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if senders.len() < SENDERS_MAX => {
                let Ok((stream, sender)) = accepted else {
                    // Probably there are no file descriptors left. Wait until senders disconnect.
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                    continue;
                };
                senders.spawn(relay(BufReader::new(stream), sender, print.clone()));
            }
            Some(ended) = senders.join_next() => {
                if matches!(ended, Ok(ControlFlow::Break(()))) {
                    return Ok(());
                }
            }
        }
    }
}

/// Prints the lines of a sender until it leaves. Breaks if `print` returns false.
async fn relay<R>(
    mut from: R,
    sender: SocketAddr,
    print: impl Fn(String) -> bool,
) -> ControlFlow<()>
where
    R: AsyncBufRead + Unpin,
{
    while let Ok(Some((line, cut))) = next_line(&mut from).await {
        let mut text = escape::line(String::from_utf8_lossy(&line).trim_end_matches('\r'));
        if cut > 0 {
            text += &format!(" … ({cut} bytes cut)");
        }
        if !print(format!("{:.6} {sender} {text}", Timestamp::now())) {
            return ControlFlow::Break(());
        }
    }
    ControlFlow::Continue(())
}

/// Reads the next line. Returns it with the number of bytes beyond the limit, which were dropped.
/// Returns `None` at the end.
async fn next_line<R>(from: &mut R) -> io::Result<Option<(Vec<u8>, usize)>>
where
    R: AsyncBufRead + Unpin,
{
    let mut line = Vec::new();
    let mut cut = 0;
    loop {
        let arrived = from.fill_buf().await?;
        if arrived.is_empty() {
            return Ok((!line.is_empty()).then_some((line, cut)));
        }
        let end = arrived.iter().position(|byte| *byte == b'\n');
        let part = arrived.get(..end.unwrap_or(arrived.len())).unwrap_or_default();
        let room = LINE_BYTES_MAX - line.len();
        line.extend(part.iter().take(room));
        cut += part.len().saturating_sub(room);
        let used = part.len() + usize::from(end.is_some());
        from.consume(used);
        if end.is_some() {
            return Ok(Some((line, cut)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpStream;

    use super::*;

    #[test]
    fn address_of_a_logger_has_defaults() {
        for (text, expected) in
            [("logs", "logs:12000"), ("9", "127.0.0.1:9"), ("[::1]:9\r", "[::1]:9")]
        {
            assert_eq!(address(text).unwrap().to_string(), expected);
        }
        assert_eq!(address("tcp://logs:9"), Err(InvalidAddress));
    }

    #[tokio::test]
    async fn lines_are_printed_with_their_sender_and_escaped() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (line_tx, line_rx) = channel();
        // The receiver is dropped before the fourth line.
        let served =
            tokio::spawn(serve(listener, move |line| line_tx.send(line).is_ok_and(|()| true)));
        let mut garbage = TcpStream::connect(address).await.unwrap();
        let mut sender = TcpStream::connect(address).await.unwrap();
        garbage.write_all(b"\xff\x1b[2J\x00\r\n").await.unwrap();
        let long = vec![b'x'; LINE_BYTES_MAX + 7];
        garbage.write_all(&long).await.unwrap();
        garbage.write_all(b"\n").await.unwrap();
        sender.write_all(b"{\"message\":\"hi\"}\n").await.unwrap();
        let lines = tokio::task::spawn_blocking(move || {
            let lines: Vec<String> =
                (0..3).map(|_| line_rx.recv_timeout(Duration::from_secs(10)).unwrap()).collect();
            lines
        });
        let lines = lines.await.unwrap();
        let from = |stream: &TcpStream| format!(" {} ", stream.local_addr().unwrap());
        let mut of_garbage = lines.iter().filter(|line| line.contains(&from(&garbage)));
        assert!(of_garbage.next().unwrap().ends_with("\u{fffd}\\u{1b}[2J\\u{0}"));
        assert!(of_garbage.next().unwrap().ends_with("x … (7 bytes cut)"));
        let good = lines.iter().find(|line| line.contains(&from(&sender))).unwrap();
        assert!(good.ends_with(" {\"message\":\"hi\"}"), "{good}");

        sender.write_all(b"more\n").await.unwrap();
        served.await.unwrap().unwrap();
    }
}
