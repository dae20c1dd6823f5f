//! gRPC framing of xDS responses: a small per-stream head, then the resources' shared bytes.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderValue, header};
use prost::Message;
use tonic::body::Body;
use xds_api::delta::Response;
use xds_api::envoy::config::core::v3::ControlPlane;
use xds_api::envoy::service::discovery::v3::{
    DeltaDiscoveryResponse, DiscoveryResponse, ResourceError, ResourceName,
};
use xds_api::google::rpc::Status;
use xds_api::mesh_version::MeshVersion;

/// Smaller resources are copied, because a separate frame would cost more than the copy.
const ZERO_COPY_THRESHOLD: usize = 8 * 1024;

/// The gRPC message prefix: a compression flag and a 4-byte length.
pub(super) const GRPC_PREFIX_BYTES: usize = 5;

/// The gRPC status code `NOT_FOUND`.
const NOT_FOUND: i32 = 5;

/// Encodes a response as a sequence of frames, without copying large resources.
///
/// Protobuf allows this: fields may come in any order, and a repeated field in several runs.
pub(super) fn frames(
    response: &Response,
    version: MeshVersion,
    control_plane: Option<ControlPlane>,
) -> Vec<Bytes> {
    let resources = || response.resources.iter();
    match response.version {
        None => {
            let removed = response.removed.iter();
            let head = DeltaDiscoveryResponse {
                system_version_info: version.to_string(),
                type_url: response.kind.to_string(),
                removed_resources: removed.map(|name| name.to_string()).collect(),
                nonce: response.nonce.to_string(),
                control_plane,
                resource_errors: resource_errors(response),
                ..Default::default()
            };
            assemble(&head, || resources().map(|resource| resource.segment()))
        }
        Some(version) => {
            let head = DiscoveryResponse {
                version_info: version.to_string(),
                type_url: response.kind.to_string(),
                nonce: response.nonce.to_string(),
                control_plane,
                resource_errors: resource_errors(response),
                ..Default::default()
            };
            assemble(&head, || resources().map(|resource| resource.any()))
        }
    }
}

/// Encodes a message without shared parts.
pub(super) fn frame(message: &impl Message) -> Bytes {
    assemble(message, std::iter::empty).remove(0)
}

/// Adds the response headers of gRPC to a body of frames.
pub(super) fn grpc_response(body: Body) -> http::Response<Body> {
    let mut response = http::Response::new(body);
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(header::CONTENT_TYPE, grpc);
    response
}

/// Builds the errors for subscribed resources that do not exist.
fn resource_errors(response: &Response) -> Vec<ResourceError> {
    let error = |name: &Arc<str>| ResourceError {
        resource_name: Some(ResourceName {
            name: name.to_string(),
        }),
        error_detail: Some(Status {
            code: NOT_FOUND,
            message: format!(
                "{} {name:?} does not exist or is not visible to this client",
                response.kind.short()
            ),
            ..Default::default()
        }),
    };
    response.missing.iter().map(error).collect()
}

/// Joins a message's head with its pre-encoded segments.
fn assemble<'a, Segments: Iterator<Item = &'a Bytes>>(
    head: &impl Message,
    segments: impl Fn() -> Segments,
) -> Vec<Bytes> {
    let is_small = |segment: &&Bytes| segment.len() < ZERO_COPY_THRESHOLD;
    let head_length = head.encoded_len();
    let total = head_length + segments().map(Bytes::len).sum::<usize>();
    let copied = segments().filter(is_small).map(Bytes::len).sum::<usize>();
    let mut buffer = BytesMut::with_capacity(GRPC_PREFIX_BYTES + head_length + copied);
    buffer.put_u8(0);
    buffer.put_u32(u32::try_from(total).expect("a response is bounded far below 4 GiB"));
    head.encode(&mut buffer)
        .expect("the buffer was sized for the head");
    let mut frames = Vec::new();
    for segment in segments() {
        if is_small(&segment) {
            buffer.extend_from_slice(segment);
        } else {
            frames.extend((!buffer.is_empty()).then(|| buffer.split().freeze()));
            frames.push(segment.clone());
        }
    }
    frames.extend((!buffer.is_empty()).then(|| buffer.freeze()));
    frames
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use xds_api::envoy::config::listener::v3::Listener;
    use xds_api::resource::{Resource, Version};
    use xds_api::type_url::TypeUrl;

    use super::*;

    /// Encodes a response with resources of these sizes. Returns the frame count, the message
    /// without its prefix, and the response.
    fn encode(sizes: &[usize], version: Option<Version>) -> (usize, Vec<u8>, Response) {
        let resource = |(number, size): (usize, &usize)| {
            let listener = Listener {
                name: "x".repeat(*size),
                ..Default::default()
            };
            Arc::new(Resource::new(format!("r{number}").into(), &listener))
        };
        let response = Response {
            kind: TypeUrl::Listener,
            nonce: 7,
            resources: sizes.iter().enumerate().map(resource).collect(),
            removed: vec!["gone".into()],
            missing: vec!["never".into()],
            version,
            again: false,
        };
        let mesh = MeshVersion {
            incarnation: 1,
            index: 9,
        };
        let frames = frames(&response, mesh, None);
        let message = frames.concat();
        let length = u32::try_from(message.len() - GRPC_PREFIX_BYTES).unwrap();
        assert_eq!(
            message[..GRPC_PREFIX_BYTES],
            [&[0][..], &length.to_be_bytes()[..]].concat()
        );
        (
            frames.len(),
            message[GRPC_PREFIX_BYTES..].to_vec(),
            response,
        )
    }

    fn check_error(errors: &[ResourceError]) {
        let [error] = errors else {
            panic!("{errors:?}")
        };
        assert_eq!(error.resource_name.as_ref().unwrap().name, "never");
        assert_eq!(error.error_detail.as_ref().unwrap().code, 5);
    }

    fn check_delta(sizes: &[usize], expected: usize) {
        let (frames, bytes, response) = encode(sizes, None);
        assert_eq!(frames, expected, "{sizes:?}");
        let decoded = DeltaDiscoveryResponse::decode(&bytes[..]).unwrap();
        let names: Vec<_> = decoded
            .resources
            .iter()
            .map(|resource| resource.name.as_str())
            .collect();
        let expected: Vec<_> = response
            .resources
            .iter()
            .map(|resource| &**resource.name())
            .collect();
        assert_eq!(names, expected);
        assert_eq!(
            (decoded.system_version_info.as_str(), decoded.nonce.as_str()),
            ("1.9", "7")
        );
        assert_eq!(decoded.removed_resources, ["gone"]);
        check_error(&decoded.resource_errors);
    }

    fn check_sotw(sizes: &[usize], expected: usize) {
        let version = Version::of(b"v");
        let (frames, bytes, response) = encode(sizes, Some(version));
        assert_eq!(frames, expected, "{sizes:?}");
        let decoded = DiscoveryResponse::decode(&bytes[..]).unwrap();
        let bodies: Vec<_> = decoded
            .resources
            .iter()
            .map(|resource| &resource.value)
            .collect();
        let expected: Vec<_> = response
            .resources
            .iter()
            .map(|resource| resource.body())
            .collect();
        assert_eq!(bodies, expected);
        assert!(
            decoded
                .resources
                .iter()
                .all(|resource| resource.type_url == decoded.type_url)
        );
        assert_eq!(
            (decoded.version_info, decoded.nonce.as_str()),
            (version.to_string(), "7")
        );
        check_error(&decoded.resource_errors);
    }

    #[test]
    fn delta_frames_concatenate_to_the_response() {
        check_delta(&[], 1);
        check_delta(&[10, 20, 30], 1);
        check_delta(&[10, 9_000, 30, 9_000], 4);
        check_delta(&[9_000, 9_000], 3);
    }

    #[test]
    fn sotw_response_shares_the_same_resource_bytes() {
        check_sotw(&[], 1);
        check_sotw(&[10, 20, 30], 1);
        check_sotw(&[10, 9_000, 30, 9_000], 4);
        let (_, _, response) = encode(&[9_000], None);
        let resource = &response.resources[0];
        let segment = resource.segment().as_ptr_range();
        assert!(segment.contains(&resource.any().as_ptr()));
    }
}
