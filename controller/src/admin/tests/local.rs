//! Replacement of a stale admin socket.

use std::os::unix::net;

use socket2::{Domain, SockAddr, Socket, Type};

use crate::admin::local::{LocalListener, LocalSocketError};

#[tokio::test]
async fn socket_is_replaced_only_if_no_process_listens() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("admin.sock");
    let owner = Socket::new(Domain::UNIX, Type::STREAM, None).unwrap();
    owner.bind(&SockAddr::unix(&path).unwrap()).unwrap();
    owner.listen(0).unwrap();
    let _queued = net::UnixStream::connect(&path).unwrap();
    // The backlog is full at this point.
    let error = LocalListener::bind(&path).await.unwrap_err();
    assert!(matches!(error, LocalSocketError::InUse { .. }), "{error}");
    assert!(path.exists());

    drop(owner);
    LocalListener::bind(&path).await.unwrap();
}
