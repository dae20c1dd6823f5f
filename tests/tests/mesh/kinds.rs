//! A macro that runs a test twice: with native sidecars on both sides, and with Envoys.

macro_rules! for_each_kind {
    ($($test:ident),+ $(,)?) => {
        mod native {
            $(#[tokio::test(flavor = "multi_thread")]
            async fn $test() -> anyhow::Result<()> {
                super::$test([maille_tests::sidecar::SidecarKind::Native; 2]).await
            })+
        }

        mod envoy {
            $(#[tokio::test(flavor = "multi_thread")]
            async fn $test() -> anyhow::Result<()> {
                super::$test([maille_tests::sidecar::SidecarKind::Envoy; 2]).await
            })+
        }
    };
}
