//! Translates header modifiers.

use super::super::{header_name, header_value};
use crate::filter::{Filter, HeaderChange, HeaderChanges};
use crate::translate::strict::{FieldContext, ValidationError, invalid, required};
use xds_api::envoy::config::core::v3::HeaderValueOption;
use xds_api::envoy::config::core::v3::header_value_option::HeaderAppendAction;

pub(super) fn request(
    add: &[HeaderValueOption],
    remove: &[String],
) -> Result<Option<Filter>, ValidationError> {
    Ok(header_changes("request_headers", add, remove)?.map(Filter::RequestHeaders))
}

pub(super) fn response(
    add: &[HeaderValueOption],
    remove: &[String],
) -> Result<Option<Filter>, ValidationError> {
    Ok(header_changes("response_headers", add, remove)?.map(Filter::ResponseHeaders))
}

/// Translates header modifications. `field` is the common prefix of the two lists' field names.
fn header_changes(
    field: &str,
    add: &[HeaderValueOption],
    remove: &[String],
) -> Result<Option<HeaderChanges>, ValidationError> {
    if add.is_empty() && remove.is_empty() {
        return Ok(None);
    }
    let (added, removed) = (format!("{field}_to_add"), format!("{field}_to_remove"));
    let change = |(index, entry)| header_change(entry).within_item(&added, index);
    let removal =
        |(index, entry): (usize, &String)| header_name(entry).within_item(&removed, index);
    let set: Result<_, _> = add.iter().enumerate().map(change).collect();
    let remove: Result<_, _> = remove.iter().enumerate().map(removal).collect();
    Ok(Some(HeaderChanges {
        set: set?,
        remove: remove?,
    }))
}

fn header_change(proto: &HeaderValueOption) -> Result<HeaderChange, ValidationError> {
    let header = required("header", proto.header.as_ref())?;
    if proto.append.is_some() || !header.raw_value.is_empty() {
        return invalid("append or header.raw_value", "is not supported");
    }
    let append = match HeaderAppendAction::try_from(proto.append_action) {
        Ok(HeaderAppendAction::AppendIfExistsOrAdd) => true,
        Ok(HeaderAppendAction::OverwriteIfExistsOrAdd) => false,
        _ => {
            let text = format!("unknown value {}", proto.append_action);
            return invalid("append_action", text);
        }
    };
    Ok(HeaderChange {
        name: header_name(&header.key).within("header.key")?,
        value: header_value(&header.value).within("header.value")?,
        append,
    })
}
