//! Config convergence: whether a proxy has ACKed a mesh index.

use crate::maille::v1::Proxy;

impl Proxy {
    /// Returns whether the proxy has ACKed all config of the change at this mesh index. NACKs of
    /// older changes do not count.
    pub fn has_acked(&self, index: u64) -> bool {
        let nack_is_older = self.refused_through < index;
        self.clean_through >= index || (self.answered_through >= index && nack_is_older)
    }

    /// Returns whether the proxy has NACKed part of the change, so that waiting is pointless.
    pub fn has_nacked(&self, index: u64) -> bool {
        self.answered_through >= index && !self.has_acked(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nack_does_not_affect_later_indices() {
        // In sync at 4, NACKed part of 5 or 6, and has responded to everything up to 9.
        let proxy = Proxy {
            clean_through: 4,
            refused_through: 6,
            answered_through: 9,
            ..Default::default()
        };
        let states =
            [4, 5, 6, 7, 9, 10].map(|index| (proxy.has_acked(index), proxy.has_nacked(index)));
        let (acked, nacked, waiting) = ((true, false), (false, true), (false, false));
        assert_eq!(states, [acked, nacked, nacked, acked, acked, waiting]);
    }
}
