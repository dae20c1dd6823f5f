//! The resources that injected containers use, and amounts of them.
//!
//! An amount is an integer in thousandths of the resource's unit, as the API server compares them.

/// One millicore.
pub(super) const MILLICORE: u64 = 1;
/// One CPU.
pub(super) const CORE: u64 = 1_000;
/// One mebibyte.
pub(super) const MIB: u64 = 1_000 << 20;
const GIB: u64 = MIB << 10;

/// A resource that a container can request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Resource {
    Cpu,
    Memory,
    EphemeralStorage,
}

/// A field of a container's `resources`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResourceField {
    Requests,
    Limits,
}

/// A container's request and limit for one resource.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Amounts {
    pub(super) request: Option<u64>,
    pub(super) limit: Option<u64>,
}

impl Amounts {
    /// Returns the request after Kubernetes has defaulted it to the limit.
    pub(super) fn effective_request(&self) -> u64 {
        self.request.or(self.limit).unwrap_or(0)
    }
}

impl ResourceField {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Limits => "limits",
        }
    }
}

impl Resource {
    pub(super) const ALL: [Self; 3] = [Self::Cpu, Self::Memory, Self::EphemeralStorage];
    /// The resources that determine a pod's QoS class.
    pub(super) const COMPUTE: [Self; 2] = [Self::Cpu, Self::Memory];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::EphemeralStorage => "ephemeral-storage",
        }
    }

    pub(super) fn affects_qos(self) -> bool {
        Self::COMPUTE.contains(&self)
    }

    /// Returns the granularity of computed amounts.
    pub(super) fn step(self) -> u64 {
        if self == Self::Cpu { MILLICORE } else { MIB }
    }

    pub(super) fn round_down(self, amount: u64) -> u64 {
        amount - amount % self.step()
    }

    /// Formats `amount` as a Kubernetes quantity.
    pub(super) fn format(self, amount: u64) -> String {
        let is_multiple = |unit| self != Self::Cpu && amount > 0 && amount.is_multiple_of(unit);
        if is_multiple(GIB) {
            format!("{}Gi", amount / GIB)
        } else if is_multiple(MIB) {
            format!("{}Mi", amount / MIB)
        } else if amount.is_multiple_of(1_000) {
            (amount / 1_000).to_string()
        } else {
            format!("{amount}m")
        }
    }
}

/// Parses a Kubernetes quantity. Amounts beyond 16 PiB saturate.
pub(super) fn parse(quantity: &str) -> Option<u64> {
    xds_api::quantity::parse(quantity).map(|units| (units * 1_000.0).round() as u64)
}
