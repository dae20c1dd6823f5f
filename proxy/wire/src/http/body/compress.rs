//! Compresses a body without delaying it: whenever the source has to wait, the client can decode
//! everything that has arrived.

use super::{Body, BodyError};
use bytes::Bytes;
use http_body::{Body as _, Frame};
use proxy_rules::snapshot::ContentCoding;
use std::fmt;
use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::coop;

/// Low levels give most of the gain for a small part of the CPU time.
const GZIP_LEVEL: u32 = 4;
const BROTLI_QUALITY: u32 = 4;
const ZSTD_LEVEL: i32 = 3;
/// A window of 128 KiB, which keeps a Brotli or zstd encoder near 1 MiB.
const WINDOW_BITS: u32 = 17;
const BROTLI_BUFFER_BYTES: usize = 4096;
/// The input for one of a task's 128 units of cooperative budget. A fast backend therefore blocks
/// the worker for at most 256 KiB.
const SLICE_BYTES: usize = 2048;

type BodyFrame = Option<Result<Frame<Bytes>, BodyError>>;

/// The state of one compressed stream.
#[expect(
    missing_debug_implementations,
    reason = "the encoders of zstd and brotli have none"
)]
pub enum Encoder {
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
    Brotli(Box<brotli::CompressorWriter<Vec<u8>>>),
    Gzip(flate2::write::GzEncoder<Vec<u8>>),
}

impl Encoder {
    /// Starts a stream. Fails if there is no memory for it.
    pub fn new(coding: ContentCoding) -> io::Result<Self> {
        let out = Vec::new();
        Ok(match coding {
            ContentCoding::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(out, ZSTD_LEVEL)?;
                encoder.window_log(WINDOW_BITS)?;
                Self::Zstd(encoder)
            }
            ContentCoding::Brotli => Self::Brotli(Box::new(brotli::CompressorWriter::new(
                out,
                BROTLI_BUFFER_BYTES,
                BROTLI_QUALITY,
                WINDOW_BITS,
            ))),
            ContentCoding::Gzip => {
                let level = flate2::Compression::new(GZIP_LEVEL);
                Self::Gzip(flate2::write::GzEncoder::new(out, level))
            }
        })
    }

    fn writer(&mut self) -> &mut dyn Write {
        match self {
            Self::Zstd(encoder) => encoder,
            Self::Brotli(encoder) => encoder,
            Self::Gzip(encoder) => encoder,
        }
    }

    fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(match self {
            Self::Zstd(encoder) => encoder.get_mut(),
            Self::Brotli(encoder) => encoder.get_mut(),
            Self::Gzip(encoder) => encoder.get_mut(),
        })
    }

    fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Self::Zstd(encoder) => encoder.finish(),
            Self::Brotli(encoder) => encoder.finish(),
            Self::Gzip(encoder) => encoder.finish(),
        }
    }
}

/// A body that is compressed as it arrives.
pub struct CompressedBody {
    source: Body,
    /// `None` once the source has ended.
    encoder: Option<(Encoder, OwnedSemaphorePermit)>,
    /// The rest of the last frame.
    input: Bytes,
    needs_flush: bool,
    /// The trailers or the error that follow the last data.
    last: BodyFrame,
}

impl CompressedBody {
    /// Holds `permit` for as long as the encoder exists.
    pub fn new(source: Body, encoder: Encoder, permit: OwnedSemaphorePermit) -> Self {
        Self {
            source,
            encoder: Some((encoder, permit)),
            input: Bytes::new(),
            needs_flush: false,
            last: None,
        }
    }

    /// Takes one step, and returns its output, which may be empty.
    fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Vec<u8>>> {
        let Some((encoder, _)) = &mut self.encoder else {
            return Poll::Ready(Ok(Vec::new()));
        };
        if !self.input.is_empty() {
            ready!(coop::poll_proceed(context)).made_progress();
            let slice = self.input.split_to(self.input.len().min(SLICE_BYTES));
            encoder.writer().write_all(&slice)?;
            self.needs_flush = true;
            return Poll::Ready(Ok(encoder.take_output()));
        }
        match Pin::new(&mut self.source).poll_frame(context) {
            Poll::Pending if !self.needs_flush => Poll::Pending,
            Poll::Pending => {
                self.needs_flush = false;
                encoder.writer().flush()?;
                Poll::Ready(Ok(encoder.take_output()))
            }
            Poll::Ready(Some(Ok(frame))) if frame.is_data() => {
                self.input = frame.into_data().unwrap_or_default();
                Poll::Ready(Ok(Vec::new()))
            }
            // The stream gets no end, so that a decoder notices the loss too.
            Poll::Ready(Some(Err(error))) => {
                encoder.writer().flush()?;
                let output = encoder.take_output();
                (self.encoder, self.last) = (None, Some(Err(error)));
                Poll::Ready(Ok(output))
            }
            Poll::Ready(last) => {
                self.last = last;
                let encoder = self.encoder.take();
                Poll::Ready(encoder.map_or(Ok(Vec::new()), |(it, _)| it.finish()))
            }
        }
    }
}

impl http_body::Body for CompressedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<BodyFrame> {
        while self.encoder.is_some() {
            let output = ready!(self.poll_step(context)).map_err(BodyError::Compression)?;
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
        }
        Poll::Ready(self.last.take())
    }

    fn is_end_stream(&self) -> bool {
        self.encoder.is_none() && self.last.is_none()
    }
}

impl fmt::Debug for CompressedBody {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("CompressedBody")
            .field(&self.source)
            .finish()
    }
}
