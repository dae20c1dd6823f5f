//! Root CA rotation through the admin API.

use super::*;

async fn rotate(fixture: &Fixture, client: &str, abort: bool) -> Result<u64, Status> {
    let request = RotateRequest {
        abort,
        client: client.to_owned(),
        sequence: 1,
        self_signed: false,
    };
    let response = fixture.service.rotate(as_root(request)).await;
    response.map(|response| response.into_inner().index)
}

async fn rotation(fixture: &Fixture, caller: Caller) -> RotationResponse {
    let response = fixture.service.rotation(from(RotationRequest {}, caller));
    response.await.unwrap().into_inner()
}

#[tokio::test]
async fn rotation_starts_once_reports_progress_and_can_be_aborted() {
    let fixture = fixture().await;
    assert_eq!(rotation(&fixture, Caller::local(0)).await.other, None);
    let index = rotate(&fixture, "cli-1", false).await.unwrap();
    let again = rotate(&fixture, "cli-1", false).await.unwrap();
    assert_eq!(again, index, "a retried request gets the first response");
    let error = rotate(&fixture, "cli-2", false).await.unwrap_err();
    assert_eq!(error.code(), Code::FailedPrecondition, "{error}");

    let viewer = cert_caller("spiffe://mesh.local/admin/ada", "maille:viewer", "shop");
    let progress = rotation(&fixture, viewer).await;
    assert_eq!(progress.other.unwrap().phase(), RootPhase::Prepared);
    assert_eq!(
        progress.trust.unwrap().unseen,
        1,
        "clients that the viewer may not see are counted"
    );
    rotate(&fixture, "cli-3", true).await.unwrap();
    assert_eq!(rotation(&fixture, Caller::local(0)).await.other, None);

    let editor = cert_caller("spiffe://mesh.local/admin/ada", "maille:editor", "");
    let request = from(RotateRequest::default(), editor);
    let error = fixture.service.rotate(request).await.unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied);
    fixture.supervisor.stop().await;
}
