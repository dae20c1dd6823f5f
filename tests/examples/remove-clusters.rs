//! Removes the Kubernetes clusters of tests that were interrupted. Their pods outlive them.

fn main() {
    maille_tests::kubernetes::remove_abandoned();
}
