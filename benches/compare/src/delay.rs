//! Delays the packets of a TUN device. Unlike netem, this needs no optional module of the kernel.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

/// Writes each packet back to the device, which is the standard input, after a delay. The packets
/// keep their order. Returns only after a failure.
pub fn relay(delay: Duration) -> Result<()> {
    let mut input = File::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    let mut output = input.try_clone()?;
    let (sender, receiver) = mpsc::channel();
    let reader = thread::spawn(move || {
        let mut packet = vec![0; u16::MAX.into()];
        loop {
            let length = input.read(&mut packet)?;
            anyhow::ensure!(length > 0, "the standard input is no TUN device");
            sender.send((Instant::now() + delay, packet[..length].to_vec()))?;
        }
    });
    for (due, packet) in receiver {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        output.write_all(&packet)?;
    }
    reader.join().expect("the reader does not panic")
}
