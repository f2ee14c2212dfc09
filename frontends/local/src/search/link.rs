//! The pipe between the crash search and the test's process.

use std::fmt::Display;
use std::io::{self, Read, Write};

use bytes::{Bytes, BytesMut};
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};
use serde::Serialize;
use serde_json::value::RawValue;

use super::faults::{Fault, Kind};
use super::messages::{Directive, Request};

const READ_BYTES: usize = 1 << 20;

pub(super) struct Link {
    input: Box<dyn Read>,
    output: Box<dyn Write>,
    chunk: Vec<u8>,
    received: BytesMut,
    unsent: BytesMut,
}

pub(super) enum Incoming {
    Request(Request, Bytes),
    Worker(Frame<FromWorker>),
}

impl Link {
    pub(super) fn new(input: impl Read + 'static, output: impl Write + 'static) -> Self {
        let (input, output) = (Box::new(input), Box::new(output));
        Link { input, output, chunk: vec![0; READ_BYTES], received: BytesMut::new(), unsent: BytesMut::new() }
    }

    fn queue(&mut self, frame: &Frame<impl Serialize>) {
        frame.write_head(&mut self.unsent);
        self.unsent.extend_from_slice(&frame.body);
    }

    pub(super) fn send(&mut self, frame: &Frame<ToWorker>) {
        self.queue(frame);
    }

    pub(super) fn direct(&mut self, directive: &Directive<'_>) {
        self.direct_with(directive, Bytes::new());
    }

    pub(super) fn direct_with(&mut self, directive: &Directive<'_>, body: Bytes) {
        self.queue(&Frame { instance: InstanceId(0), header: directive, body });
    }

    /// Writes the queued frames, and waits for the test's next one.
    pub(super) fn read(&mut self) -> Result<Incoming, Fault> {
        self.flush().map_err(unreadable)?;
        let Frame { instance, header, body } = loop {
            if let Some(frame) = Frame::<Box<RawValue>>::read(&mut self.received).map_err(unreadable)? {
                break frame;
            }
            match self.input.read(&mut self.chunk).map_err(unreadable)? {
                0 => return Err(unreadable("its process has ended")),
                count => self.received.extend_from_slice(&self.chunk[..count]),
            }
        };
        Ok(if instance == InstanceId(0) {
            Incoming::Request(serde_json::from_str(header.get()).map_err(unreadable)?, body)
        } else {
            Incoming::Worker(Frame { instance, header: serde_json::from_str(header.get()).map_err(unreadable)?, body })
        })
    }

    /// Writes the queued frames, and waits until the test has disconnected. An interrupted test has done so already.
    pub(super) fn close(mut self) {
        let _ = self.flush().and_then(|()| io::copy(&mut self.input, &mut io::sink()));
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.write_all(&self.unsent.split())?;
        self.output.flush()
    }
}

pub(super) fn unreadable(cause: impl Display) -> Fault {
    Fault::new(Kind::Usage, format!("the test has made an invalid request: {cause}"))
}
