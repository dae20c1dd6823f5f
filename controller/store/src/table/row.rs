//! Row encoding, format 1: `u8 format · u32 crc32c of table, key and value · value`.

use std::path::Path;

use bytes::{BufMut, Bytes};

use super::Table;
use crate::StoreError;

const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 5;

pub(super) fn encode(table: Table, key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + value.len());
    out.put_u8(FORMAT);
    out.put_u32_le(checksum(table, key, value));
    out.put_slice(value);
    out
}

pub(super) fn decode(
    path: &Path,
    table: Table,
    key: &[u8],
    bytes: &[u8],
) -> Result<Bytes, StoreError> {
    let corrupt = |problem: &str| {
        let (key, table) = (hex::encode(key), table.name());
        StoreError::corrupt(path, format!("row {key} of table {table} {problem}"))
    };
    if bytes.len() < HEADER_BYTES {
        return Err(corrupt("is truncated"));
    }
    StoreError::check_format(path, bytes[0].into(), FORMAT.into())?;
    let (head, value) = bytes.split_at(HEADER_BYTES);
    if head[1..] != checksum(table, key, value).to_le_bytes() {
        return Err(corrupt("has a checksum mismatch"));
    }
    Ok(Bytes::copy_from_slice(value))
}

pub(super) fn decode_count(path: &Path, value: &[u8]) -> Result<u64, StoreError> {
    let bytes = value
        .try_into()
        .map_err(|_| StoreError::corrupt(path, "its batch number is truncated"))?;
    Ok(u64::from_le_bytes(bytes))
}

fn checksum(table: Table, key: &[u8], value: &[u8]) -> u32 {
    let sum = crc32c::crc32c(table.name().as_bytes());
    let sum = crc32c::crc32c_append(sum, &(key.len() as u64).to_le_bytes());
    let sum = crc32c::crc32c_append(sum, key);
    crc32c::crc32c_append(sum, value)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn row_format_1_matches_golden_bytes() {
        let bytes = encode(Table::Issuance, b"key", b"value");
        assert_eq!(hex::encode(&bytes), include_str!("golden/row-1.hex").trim());
        assert_eq!(
            decode(Path::new("x"), Table::Issuance, b"key", &bytes).unwrap(),
            "value"
        );
    }

    #[test]
    fn row_under_another_key_or_table_is_corrupt() {
        let bytes = encode(Table::Issuance, b"key", b"value");
        assert!(decode(Path::new("x"), Table::Issuance, b"kez", &bytes).is_err());
        assert!(decode(Path::new("x"), Table::Tokens, b"key", &bytes).is_err());
    }
}
