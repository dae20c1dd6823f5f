//! No forbidden request reaches an application while pods and objects come and go.

use maille_tests::kubernetes::Kubernetes;
use maille_tests::lifecycle::{Sequences, run_on_kubernetes};

/// Mostly has the edits that `maille apply` would reject. The `mesh` suite has each kind of step.
const SAMPLE: &str = "
    lag caller; switch api to green; rename the rule of site; delete Secret shared/private
    give orders an unsupported filter; kill blue; delete HTTPRoute shop/reports
    stop controller; delete HTTPRoute shop/reports; rename the rule of site; start controller
";

#[test]
fn policies_hold_in_a_sample_of_life_cycles() -> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| run_on_kubernetes(cluster, Sequences::Fixed(SAMPLE)).await)
}

/// In CI, `policies_hold_in_a_sample_of_life_cycles` covers this.
mod full_tier {
    use super::*;

    #[test]
    fn policies_hold_in_random_life_cycles() -> anyhow::Result<()> {
        Kubernetes::shared(async |cluster| run_on_kubernetes(cluster, Sequences::Random(20)).await)
    }
}
