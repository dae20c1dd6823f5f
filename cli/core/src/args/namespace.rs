//! The namespaces that a command covers.

use clap::Args;

/// The flags that select namespaces.
#[derive(Args, Clone, Debug)]
pub struct NamespaceArgs {
    /// The namespace [default: that of the kubeconfig context when connecting through Kubernetes,
    /// otherwise `default`]
    #[arg(
        short,
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "NAME",
        conflicts_with = "all_namespaces"
    )]
    pub namespace: String,
    /// Include all namespaces.
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
}

impl NamespaceArgs {
    /// Describes the searched namespaces, for use in a message.
    pub(crate) fn describe(&self) -> &str {
        if self.all_namespaces {
            "any namespace"
        } else {
            &self.namespace
        }
    }

    /// Returns the message for an empty list.
    pub fn empty_message(&self) -> String {
        let hint = if self.all_namespaces {
            ""
        } else {
            "; use -A to search all namespaces"
        };
        match self.describe() {
            // With `--filename`, the files name the namespaces.
            "" => "nothing found".to_owned(),
            describe => format!("nothing found in {describe}{hint}"),
        }
    }
}
