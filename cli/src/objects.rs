//! Reading and writing mesh objects: the parts that `apply`, `diff`, `get` and `delete` share.

pub(crate) mod documents;
pub(crate) mod manifests;
pub(crate) mod query;
pub(crate) mod results;
