//! The output of a proxy that shares it with the other proxies of its node.

use std::io::{self, Write};

/// Adds the workload to each line, and writes each by itself: a pipe mixes larger writes.
#[derive(Debug)]
pub(super) struct SharedOutput<W> {
    pub(super) workload: String,
    pub(super) output: W,
}

impl<W: Write> Write for SharedOutput<W> {
    /// `lines` are complete.
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let workload = &self.workload;
        for line in String::from_utf8_lossy(lines).lines() {
            let line = match line.strip_prefix('{') {
                Some(fields) => format!("{{\"workload\":\"{workload}\",{fields}\n"),
                None => format!("{line} \"{workload}\"\n"),
            };
            self.output.write_all(line.as_bytes())?;
        }
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_formats_name_the_workload() {
        let mut shared = SharedOutput {
            workload: "shop/api".to_owned(),
            output: Vec::new(),
        };
        shared
            .write_all(b"{\"status\":200}\nGET 200\n")
            .expect("a Vec accepts it");
        assert_eq!(
            shared.output,
            b"{\"workload\":\"shop/api\",\"status\":200}\nGET 200 \"shop/api\"\n"
        );
    }
}
