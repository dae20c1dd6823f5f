//! The default of `mtls.port`, which a mesh keeps from its founding.

use xds_api::node::LEVEL;

use crate::kinds::MtlsPort::{Application, Mesh, PreferMesh};
use crate::testing::TestLog;
use crate::{Kind, State};

#[test]
fn the_founding_default_survives_settings_upgrades_and_restores() {
    let mut upgraded = TestLog::at_level(LEVEL - 1);
    upgraded.set_level(LEVEL);
    for (mut log, default) in [(TestLog::founded(), Application), (upgraded, Mesh)] {
        assert_eq!(log.state.mesh().mtls_port(), default);
        for (mtls, expected) in [
            ("port: Mesh", Mesh),
            ("port: PreferMesh", PreferMesh),
            ("port: Application", Application),
            ("mode: Strict", default),
        ] {
            let settings = format!(
                "{{apiVersion: maille.dev/v1alpha1, kind: MeshSettings, \
                 metadata: {{name: default}}, spec: {{mtls: {{{mtls}}}}}}}"
            );
            log.put(&settings).into_result().unwrap();
            let backup: Vec<u8> = log.state.encode().flatten().collect();
            let restored = State::decode(&backup[..]).unwrap().restored("c2", 8);
            assert_eq!(restored.mesh().mtls_port(), expected, "{mtls}");
        }
        let deleted = log.delete(Kind::MeshSettings, "maille-system", "default");
        deleted.into_result().unwrap();
        assert_eq!(log.state.mesh().mtls_port(), default);
    }
}
