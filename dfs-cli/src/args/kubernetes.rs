//! Arguments of `dfs kubernetes`.

use super::master::Master;
use super::trust::parse_host;
use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct Kubernetes {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The driver's image, as the kubelets pull it
    #[arg(long, value_parser = parse_word)]
    pub(crate) image: String,

    /// The name of driver and StorageClass; the namespace is NAME-system
    #[arg(long, default_value = "dfs", value_parser = parse_name)]
    pub(crate) name: String,

    /// The directory of all volumes, from the file system's root [default: as before, or /kubernetes]
    #[arg(long, value_name = "PATH", value_parser = parse_path)]
    pub(crate) below: Option<String>,

    /// The kubelets' folder [default: as before, or /var/lib/kubelet]
    #[arg(long, value_name = "DIR", value_parser = parse_path)]
    pub(crate) kubelet_dir: Option<String>,

    /// Name or IP address under which the pods reach the master [default: detected]
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    pub(crate) advertise: Option<String>,

    /// Omit the two Secrets, for a file in git
    #[arg(long)]
    pub(crate) no_secrets: bool,
}

/// Accepts only text that means the same in a quoted YAML string.
fn parse_word(text: &str) -> Result<String, &'static str> {
    let word = text.trim();
    let is_plain = !word.is_empty()
        && word
            .chars()
            .all(|next| next.is_ascii_alphanumeric() || "/:@._-".contains(next));
    is_plain
        .then(|| word.to_owned())
        .ok_or("use only letters, digits and / : @ . _ -")
}

fn parse_path(text: &str) -> Result<String, &'static str> {
    let path = parse_word(text)?.trim_end_matches('/').to_owned();
    let is_plain = path.starts_with('/')
        && path[1..]
            .split('/')
            .all(|name| !["", ".", ".."].contains(&name));
    is_plain
        .then_some(path)
        .ok_or("write an absolute path below /, without . and ..")
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    let name = text.trim();
    if name == "kube" {
        return Err("the namespace kube-system belongs to Kubernetes");
    }
    let is_part = |part: &str| {
        !part.is_empty()
            && part
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    (name.len() <= 30 && name.split('-').all(is_part))
        .then(|| name.to_owned())
        .ok_or("use at most 30 lower-case letters, digits and inner hyphens")
}
