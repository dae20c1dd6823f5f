//! Tests of the agent's SDS server.

use super::TestAgent;
use crate::servers::agent::certificate;
use prost::Message;
use proxy_control::testing::TestCa;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::config::core::v3::data_source::Specifier;
use xds_api::envoy::extensions::transport_sockets::tls::v3::{Secret, secret};
use xds_api::envoy::service::discovery::v3::{
    DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest,
};
use xds_api::envoy::service::secret::v3::secret_discovery_service_client::SecretDiscoveryServiceClient;
use xds_api::google::protobuf::Any;
use xds_api::type_url::TypeUrl;

/// Returns a secret's chain and key, as PEM.
fn decode_secret(any: &Any) -> (String, String) {
    assert_eq!(any.type_url, TypeUrl::Secret.as_str());
    let secret = Secret::decode(any.value.clone()).unwrap();
    assert_eq!(secret.name, "own");
    let Some(secret::Type::TlsCertificate(certificate)) = secret.r#type else {
        panic!("no certificate");
    };
    let text = |source: Option<_>| {
        let source: xds_api::envoy::config::core::v3::DataSource = source.unwrap();
        let Some(Specifier::InlineBytes(pem)) = source.specifier else {
            panic!("not inline");
        };
        String::from_utf8(pem.to_vec()).unwrap()
    };
    (
        text(certificate.certificate_chain),
        text(certificate.private_key),
    )
}

/// Waits for the next response.
async fn next_response<T>(responses: &mut Streaming<T>) -> T {
    let message = tokio::time::timeout(Duration::from_secs(10), responses.message());
    message
        .await
        .expect("timed out waiting for a response")
        .unwrap()
        .unwrap()
}

/// A delta SDS client that ACKs each response.
struct DeltaClient {
    requests: mpsc::Sender<DeltaDiscoveryRequest>,
    responses: Streaming<DeltaDiscoveryResponse>,
}

impl DeltaClient {
    async fn open(agent: &TestAgent, names: &[&str]) -> Self {
        let (requests, outgoing) = mpsc::channel(4);
        let first = DeltaDiscoveryRequest {
            node: Some(Node::default()),
            type_url: TypeUrl::Secret.to_string(),
            resource_names_subscribe: names.iter().map(ToString::to_string).collect(),
            ..DeltaDiscoveryRequest::default()
        };
        requests.send(first).await.unwrap();
        let mut client = SecretDiscoveryServiceClient::new(agent.channel().await);
        let responses = client.delta_secrets(ReceiverStream::new(outgoing)).await;
        let responses = responses.unwrap().into_inner();
        Self {
            requests,
            responses,
        }
    }

    async fn recv_and_ack(&mut self) -> DeltaDiscoveryResponse {
        let response = next_response(&mut self.responses).await;
        let ack = DeltaDiscoveryRequest {
            type_url: TypeUrl::Secret.to_string(),
            response_nonce: response.nonce.clone(),
            ..DeltaDiscoveryRequest::default()
        };
        self.requests.send(ack).await.unwrap();
        response
    }
}

#[tokio::test]
async fn certificate_is_sent_initially_and_after_renewal() {
    let agent = TestAgent::new(TestCa::new(), Vec::new());
    // Open the stream before a certificate exists.
    let mut client = DeltaClient::open(&agent, &["own"]).await;
    let mut before = None;
    for _ in 0..2 {
        let credentials = agent.issue_certificate();
        let response = client.recv_and_ack().await;
        let [resource] = response.resources.as_slice() else {
            panic!("{response:?}")
        };
        let found = decode_secret(resource.resource.as_ref().unwrap());
        let key = certificate::key(&credentials).to_string();
        assert_eq!(found, (certificate::chain(&credentials), key));
        let expected = certificate::resource(&credentials).version().to_string();
        assert_eq!(resource.version, expected);
        assert_eq!(response.system_version_info, expected);
        assert_ne!(before.replace(expected.clone()), Some(expected));
    }
}

#[tokio::test]
async fn unknown_secret_is_reported_as_removed() {
    let agent = TestAgent::new(TestCa::new(), Vec::new());
    agent.issue_certificate();
    let mut client = DeltaClient::open(&agent, &["own", "peers/shop/api"]).await;
    let response = client.recv_and_ack().await;
    assert_eq!(response.resources.len(), 1);
    assert_eq!(response.removed_resources, ["peers/shop/api"]);
}

#[tokio::test]
async fn wildcard_subscription_does_not_receive_the_key() {
    let agent = TestAgent::new(TestCa::new(), Vec::new());
    agent.issue_certificate();
    let mut client = DeltaClient::open(&agent, &["*"]).await;
    let response = client.recv_and_ack().await;
    assert!(response.resources.is_empty());
}

#[tokio::test]
async fn state_of_the_world_client_is_served() {
    let agent = TestAgent::new(TestCa::new(), Vec::new());
    let (requests, outgoing) = mpsc::channel(4);
    let request = |nonce: String, version: String| DiscoveryRequest {
        resource_names: vec!["own".into()],
        type_url: TypeUrl::Secret.to_string(),
        response_nonce: nonce,
        version_info: version,
        ..DiscoveryRequest::default()
    };
    let first = request(String::new(), String::new());
    requests.send(first).await.unwrap();
    let mut client = SecretDiscoveryServiceClient::new(agent.channel().await);
    let responses = client.stream_secrets(ReceiverStream::new(outgoing)).await;
    let mut responses = responses.unwrap().into_inner();
    for _ in 0..2 {
        let credentials = agent.issue_certificate();
        let response = next_response(&mut responses).await;
        assert_eq!(
            decode_secret(&response.resources[0]).0,
            certificate::chain(&credentials)
        );
        let ack = request(response.nonce, response.version_info);
        requests.send(ack).await.unwrap();
    }
}

#[tokio::test]
async fn first_request_without_a_node_is_rejected() {
    let agent = TestAgent::new(TestCa::new(), Vec::new());
    let mut client = SecretDiscoveryServiceClient::new(agent.channel().await);
    let without_node = tokio_stream::once(DeltaDiscoveryRequest::default());
    let responses = client.delta_secrets(without_node).await.unwrap();
    let status = responses.into_inner().message().await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
}
