//! Records the flow control credit that the applications receive on their HTTP/2 connections.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::ensure;
use bytes::{Buf, BytesMut};
use tokio::net::TcpStream;
use tokio_util::io::InspectReader;

/// The length of the client preface (RFC 9113 §3.4).
pub(super) const PREFACE: usize = 24;
const FRAME_HEADER: usize = 9;
const SETTINGS: u8 = 0x4;
const GOAWAY: u8 = 0x7;
const WINDOW_UPDATE: u8 = 0x8;
const INITIAL_WINDOW_SIZE: u16 = 0x4;
/// The window before any SETTINGS (RFC 9113 §6.9.2).
const DEFAULT_WINDOW: usize = 65_535;

/// The frames that one connection has received.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReceivedCredit {
    /// Every value of `SETTINGS_INITIAL_WINDOW_SIZE`.
    pub(crate) stream_windows: Vec<usize>,
    /// The sum of the connection's WINDOW_UPDATE frames.
    pub(crate) granted: usize,
    pub(crate) has_goaway: bool,
}

impl ReceivedCredit {
    fn record(&mut self, kind: u8, stream: u32, mut payload: &[u8]) {
        match (kind, stream) {
            (SETTINGS, _) => {
                while payload.has_remaining() {
                    let setting = payload.get_u16();
                    let value = payload.get_u32();
                    if setting == INITIAL_WINDOW_SIZE {
                        self.stream_windows.push(value as usize);
                    }
                }
            }
            (WINDOW_UPDATE, 0) => self.granted += payload.get_u32() as usize,
            (GOAWAY, _) => self.has_goaway = true,
            _ => {}
        }
    }
}

/// The credit of several connections, in the order in which they opened.
#[derive(Clone, Default)]
pub(crate) struct CreditLog(Arc<Mutex<Vec<ReceivedCredit>>>);

impl CreditLog {
    /// Records the frames that follow the first `preface` bytes from `socket`.
    pub(super) fn observe(
        &self,
        socket: TcpStream,
        mut preface: usize,
    ) -> InspectReader<TcpStream, impl FnMut(&[u8]) + use<>> {
        let index = {
            let mut connections = self.connections();
            connections.push(ReceivedCredit::default());
            connections.len() - 1
        };
        let log = self.clone();
        let mut unparsed = BytesMut::new();
        InspectReader::new(socket, move |bytes: &[u8]| {
            let skipped = preface.min(bytes.len());
            preface -= skipped;
            unparsed.extend_from_slice(&bytes[skipped..]);
            while let Some(&[high, middle, low, kind, _, stream @ ..]) =
                unparsed.first_chunk::<FRAME_HEADER>()
            {
                let length = FRAME_HEADER + u32::from_be_bytes([0, high, middle, low]) as usize;
                let Some(payload) = unparsed.get(FRAME_HEADER..length) else {
                    break;
                };
                log.connections()[index].record(kind, u32::from_be_bytes(stream), payload);
                unparsed.advance(length);
            }
        })
    }

    pub(crate) fn connections(&self) -> MutexGuard<'_, Vec<ReceivedCredit>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the largest stream window of any connection.
    pub(crate) fn largest_window(&self) -> usize {
        let connections = self.connections();
        let windows = connections.iter().flat_map(|credit| &credit.stream_windows);
        windows.copied().max().unwrap_or(DEFAULT_WINDOW)
    }

    /// Fails if a stream window was ever lower than the one before it, or than the default.
    pub(crate) fn ensure_never_lowered(&self) -> anyhow::Result<()> {
        for credit in &*self.connections() {
            let windows = [&[DEFAULT_WINDOW][..], &credit.stream_windows].concat();
            ensure!(windows.is_sorted(), "credit was taken back: {windows:?}");
        }
        Ok(())
    }

    /// Like [`Self::ensure_never_lowered`], and also fails if a window was raised.
    pub(crate) fn ensure_fixed(&self) -> anyhow::Result<()> {
        self.ensure_never_lowered()?;
        for ReceivedCredit { stream_windows, .. } in &*self.connections() {
            ensure!(
                stream_windows.first() == stream_windows.last(),
                "the window was raised: {stream_windows:?}"
            );
        }
        Ok(())
    }
}
