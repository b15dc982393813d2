//! A project as `docker compose config` prints it: one document, with all variables, includes and paths resolved.
//!
//! It is resolved from a copy of the signed files, never from the stack's directory. A container may have that mounted,
//! and could otherwise add a privileged service to the next deploy.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use lucia_proto::base::digest::Digest;
use lucia_proto::stacks::names::StackPath;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The members that a deploy reads. All others pass through unchanged.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Project {
    pub(super) services: BTreeMap<String, Service>,
    #[serde(default)]
    secrets: BTreeMap<String, Value>,
    #[serde(default)]
    configs: BTreeMap<String, Value>,
    /// The signed seccomp profiles by their SHA-256, with `$` doubled as in all of Compose's text.
    #[serde(rename = "x-lucia-seccomp", default, skip_serializing_if = "BTreeMap::is_empty")]
    seccomp_profiles: BTreeMap<Digest, String>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

/// A volume that has its source elsewhere, such as an NFS share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Share {
    /// Its name in the Compose file.
    pub(super) name: String,
    /// Docker's name for it.
    pub(super) volume: String,
    pub(super) services: BTreeSet<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Service(Value);

impl Service {
    fn text(&self, member: &str) -> Option<&str> {
        self.0.get(member)?.as_str()
    }

    fn items(&self, member: &str) -> impl Iterator<Item = &Value> {
        self.0.get(member).and_then(Value::as_array).into_iter().flatten()
    }

    pub(super) fn container_name(&self) -> Option<&str> {
        self.text("container_name")
    }

    pub(super) fn platform(&self) -> Option<&str> {
        self.text("platform")
    }

    pub(super) fn is_built(&self) -> bool {
        self.0.get("build").is_some()
    }

    /// Returns the names that a build of it points at the new image.
    pub(super) fn built_tags(&self, project: &str, name: &str) -> Vec<String> {
        let image = self.text("image").map_or_else(|| format!("{project}-{name}"), str::to_owned);
        let more = self.0.pointer("/build/tags").and_then(Value::as_array).into_iter().flatten();
        more.filter_map(Value::as_str).map(str::to_owned).chain([image]).collect()
    }

    pub(super) fn is_always_pulled(&self) -> bool {
        self.text("pull_policy") == Some("always")
    }

    /// Returns Docker's restart policy.
    pub(super) fn restart_policy(&self) -> &str {
        match self.0.pointer("/deploy/restart_policy/condition").and_then(Value::as_str) {
            Some("any") => "always",
            Some(condition) => condition,
            None => self.text("restart").unwrap_or("no"),
        }
    }

    /// Returns whether an exit with 0 means that its work is done. A server also exits with 0 when it is stopped.
    pub(super) fn may_finish(&self, has_finished_before: bool) -> bool {
        let is_restarted = matches!(self.restart_policy(), "always" | "unless-stopped");
        self.is_declared_one_time() || (has_finished_before && !is_restarted)
    }

    pub(super) fn is_declared_one_time(&self) -> bool {
        self.text("restart") == Some("no") || self.restart_policy() == "none"
    }

    /// Corrects what Compose prints and then refuses to read, or must not read.
    fn normalize(&mut self) -> Option<()> {
        let members = self.0.as_object_mut()?;
        // Only the services of active profiles are listed, and the profiles would not be active the next time.
        members.remove("profiles");
        // Its values are in `labels`. Compose would read the file again, from where a container may write.
        members.remove("label_file");
        if let Some(limit) = members.get_mut("memswap_limit").filter(|limit| **limit == "-1") {
            *limit = Value::from(-1);
        }
        let ulimits = members.get_mut("ulimits").and_then(Value::as_object_mut).into_iter().flat_map(Map::values_mut);
        for limit in ulimits.filter_map(Value::as_object_mut) {
            for bound in ["soft", "hard"] {
                limit.entry(bound).or_insert_with(|| 0.into());
            }
        }
        Some(())
    }

    pub(super) fn replicas(&self) -> u64 {
        self.0.get("scale").or_else(|| self.0.pointer("/deploy/replicas")).and_then(Value::as_u64).unwrap_or(1)
    }
}

impl Project {
    /// Parses Compose's output, and moves every path from the directory of the copy to the stack's.
    pub(super) fn parse(output: &str, copy: &Path, directory: &Path) -> Option<Self> {
        let mut project: Self = serde_json::from_str(&output.replace(copy.to_str()?, directory.to_str()?)).ok()?;
        project.services.values_mut().try_for_each(Service::normalize)?;
        Some(project)
    }

    /// Keeps each seccomp profile from `directory` in the project, and has its services read it from `profiles_dir`.
    /// Compose opens a profile only when it creates a container, and by then another container may have rewritten it.
    ///
    /// # Errors
    /// The path of a profile that `read_signed` does not have.
    pub(super) fn embed_seccomp_profiles(
        &mut self,
        directory: &Path,
        profiles_dir: &Path,
        read_signed: impl Fn(&Path) -> Option<String>,
    ) -> Result<(), PathBuf> {
        let lists = self.services.values_mut().filter_map(|service| service.0.get_mut("security_opt")?.as_array_mut());
        for option in lists.flatten() {
            let Some(path) = option.as_str().and_then(|option| seccomp_profile_in(directory, option)) else { continue };
            let profile = read_signed(&path).ok_or(path)?;
            let sha256 = Digest::of(profile.as_bytes());
            *option = format!("seccomp={}/{sha256}", profiles_dir.display()).into();
            self.seccomp_profiles.insert(sha256, profile.replace('$', "$$"));
        }
        Ok(())
    }

    /// Returns the file name and the text of each embedded profile.
    pub(super) fn seccomp_profiles(&self) -> impl Iterator<Item = (String, String)> {
        self.seccomp_profiles.iter().map(|(sha256, profile)| (sha256.to_string(), profile.replace("$$", "$")))
    }

    /// Has each secret and config that is a file in `directory` mounted from where `find_copy` says, if anywhere.
    pub(super) fn mount_copies(&mut self, directory: &Path, find_copy: impl Fn(&str) -> Option<PathBuf>) {
        for file in self.secrets.values_mut().chain(self.configs.values_mut()).filter_map(|it| it.get_mut("file")) {
            let copy = parse_host_path(file).and_then(|path| find_copy(path.strip_prefix(directory).ok()?.to_str()?));
            if let Some(copy) = copy {
                *file = copy.display().to_string().into();
            }
        }
    }

    /// Returns every path of the node that a container gets: binds, secrets, configs, and the devices of volumes.
    pub(super) fn mount_sources(&self) -> impl Iterator<Item = PathBuf> {
        let binds = self.services.values().flat_map(|it| it.items("volumes")).filter_map(|mount| mount.get("source"));
        let files = self.secrets.values().chain(self.configs.values()).filter_map(|it| it.get("file"));
        let bound = self.volumes().filter_map(|(_, volume)| volume.pointer("/driver_opts/device"));
        binds.chain(files).chain(bound).filter_map(parse_host_path)
    }

    /// Returns Docker's name and the driver's options for each volume that the project creates.
    pub(super) fn volume_options(&self) -> impl Iterator<Item = (&str, BTreeMap<String, String>)> {
        let external = self.external_volumes();
        self.volumes().filter_map(move |(_, volume)| {
            let name = volume.get("name")?.as_str().filter(|name| !external.contains(*name))?;
            let options = volume.get("driver_opts").and_then(Value::as_object).into_iter().flatten();
            let unescape = |(key, value): (&String, &Value)| Some((key.clone(), value.as_str()?.replace("$$", "$")));
            Some((name, options.filter_map(unescape).collect()))
        })
    }

    fn volumes(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.rest.get("volumes").and_then(Value::as_object).into_iter().flatten()
    }

    /// Returns Docker's names for the volumes that are declared as external.
    pub(super) fn external_volumes(&self) -> BTreeSet<String> {
        let external = self.volumes().filter(|(_, volume)| volume.get("external").is_some_and(|is| is != false));
        external.map(|(key, volume)| volume.get("name").and_then(Value::as_str).unwrap_or(key).to_owned()).collect()
    }

    pub(super) fn shares(&self) -> Vec<Share> {
        let share = |(name, volume): (&String, &Value)| {
            volume.pointer("/driver_opts/device")?;
            let mounts_it = |mount: &Value| mount.get("source").is_some_and(|source| source == name);
            let users = self.services.iter().filter(|(_, service)| service.items("volumes").any(mounts_it));
            let services = users.map(|(user, _)| user.clone()).collect();
            Some(Share { name: name.clone(), volume: volume.get("name")?.as_str()?.to_owned(), services })
        };
        self.volumes().filter_map(share).collect()
    }

    /// Returns a service's image, unless the project builds it or the service must not pull it.
    pub(super) fn image_to_pull<'a>(&self, service: &'a Service) -> Option<&'a str> {
        let image = service.text("image").filter(|_| service.text("pull_policy") != Some("never"))?;
        let name = |image: &str| image.strip_suffix(":latest").unwrap_or(image).to_owned();
        let builds_it = |other: &Service| other.is_built() && other.text("image").map(name) == Some(name(image));
        (!self.services.values().any(builds_it)).then_some(image)
    }

    /// Returns the services that must be recreated although Compose sees no change in them: those with a mount, secret or
    /// config that has a changed file, or that is defined differently in `other`.
    pub(super) fn services_to_recreate(
        &self,
        other: &Self,
        directory: &Path,
        changed: &BTreeSet<StackPath>,
    ) -> Vec<&str> {
        let changed_paths: Vec<PathBuf> = changed.iter().map(|path| directory.join(path.as_str())).collect();
        // A mount of `/` also contains the file, and has nothing to do with it.
        let has_changed_file = |source: Option<&Value>| {
            let source = source.and_then(parse_host_path).filter(|source| source.starts_with(directory));
            source.is_some_and(|source| changed_paths.iter().any(|path| path.starts_with(&source)))
        };
        let has_changed_definition =
            |used: &Value, ours: &BTreeMap<String, Value>, others: &BTreeMap<String, Value>| {
                let name = used.get("source").and_then(Value::as_str).unwrap_or_default();
                ours.get(name).is_some_and(|definition| {
                    others.get(name) != Some(definition)
                        || has_changed_file(definition.get("file"))
                        || (definition.get("environment").is_some() && changed.contains(".env"))
                })
            };
        let is_stale = |service: &Service| {
            service.items("volumes").any(|mount| has_changed_file(mount.get("source")))
                || service.items("secrets").any(|used| has_changed_definition(used, &self.secrets, &other.secrets))
                || service.items("configs").any(|used| has_changed_definition(used, &self.configs, &other.configs))
        };
        self.services.iter().filter(|(_, service)| is_stale(service)).map(|(name, _)| name.as_str()).collect()
    }
}

/// Reads an absolute path as Docker does, which drops each `..` before it follows links. Compose doubles a `$` in its output.
fn parse_host_path(value: &Value) -> Option<PathBuf> {
    let (text, mut path) = (value.as_str().filter(|text| text.starts_with('/'))?.replace("$$", "$"), PathBuf::new());
    for part in Path::new(&text).components() {
        match part {
            Component::ParentDir => drop(path.pop()),
            part => path.push(part),
        }
    }
    Some(path)
}

/// Returns the path, relative to `directory`, of the profile that a `security_opt` names there.
fn seccomp_profile_in(directory: &Path, option: &str) -> Option<PathBuf> {
    let profile = option.strip_prefix("seccomp")?.strip_prefix(['=', ':'])?;
    // Not `builtin`, which older versions of Compose take for a file.
    if profile == "unconfined" {
        return None;
    }
    let path = directory.join(profile.replace("$$", "$"));
    path.strip_prefix(directory).ok().filter(|inner| !inner.starts_with("..")).map(|inner| inner.components().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn project(inline: &str) -> Project {
        let mount = |source: &str| serde_json::json!({"volumes": [{"type": "bind", "source": source}]});
        let text = serde_json::json!({
            "services": {
                "file": mount("/copy/conf/a"), "dir": mount("/copy/conf"), "prefix": mount("/copy/con"),
                "dollar": mount("/copy/$$x"), "host": mount("/"), "named": mount("conf"),
                "secret": {"secrets": [{"source": "key"}]}, "token": {"secrets": [{"source": "token"}]},
                "inline": {"configs": [{"source": "key"}]},
            },
            "secrets": {"key": {"file": "/copy/secrets/key"}, "token": {"environment": "TOKEN"}},
            "configs": {"key": {"content": inline}},
        });
        Project::parse(&text.to_string(), Path::new("/copy"), Path::new("/shop")).unwrap()
    }

    #[test]
    fn seccomp_profile_comes_from_the_signed_files() {
        let embed = |option: &str| {
            let text = serde_json::json!({"services": {"web": {"security_opt": [option]}}}).to_string();
            let mut project = Project::parse(&text, Path::new("/copy"), Path::new("/shop")).unwrap();
            let read_signed = |path: &Path| (path.as_os_str() == "conf/p.json").then(|| "$signed".to_owned());
            project.embed_seccomp_profiles(Path::new("/shop"), Path::new("/state"), read_signed).ok()?;
            let stored: Project = serde_json::from_slice(&serde_json::to_vec(&project).unwrap()).unwrap();
            Some((stored.services["web"].0["security_opt"][0].clone(), Vec::from_iter(stored.seccomp_profiles())))
        };
        let name = Digest::of(b"$signed").to_string();
        for option in ["seccomp=./conf/./p.json", "seccomp:conf/p.json", "seccomp=/copy/conf/p.json"] {
            let expected = (format!("seccomp=/state/{name}").into(), vec![(name.clone(), "$signed".to_owned())]);
            assert_eq!(embed(option), Some(expected), "{option}");
        }
        for option in ["seccomp=unconfined", "seccomp=/etc/p.json", "seccomp=../p.json", "no-new-privileges:true"] {
            assert_eq!(embed(option), Some((option.into(), Vec::new())));
        }
        assert_eq!(["seccomp=unsigned.json", "seccomp=data/../unsigned.json"].map(embed), [None, None]);
    }

    #[test]
    fn label_file_is_not_read_again() {
        let text = r#"{"services": {"web": {"label_file": ["/copy/labels"], "labels": {"a": "signed"}}}}"#;
        let project = Project::parse(text, Path::new("/copy"), Path::new("/shop")).unwrap();
        assert_eq!(project.services["web"].0, serde_json::json!({"labels": {"a": "signed"}}));
    }

    #[test]
    fn only_services_that_use_a_change_are_recreated() {
        for (path, inline, stale) in [
            ("compose.yaml", "old", ""),
            ("conf/a", "old", "dir file"),
            ("conf/b", "old", "dir"),
            ("$x", "old", "dollar"),
            ("secrets/key", "old", "secret"),
            (".env", "old", "token"),
            ("compose.yaml", "new", "inline"),
        ] {
            let (new, changed) = (project(inline), BTreeSet::from([path.parse().unwrap()]));
            assert_eq!(
                new.services_to_recreate(&project("old"), Path::new("/shop"), &changed).join(" "),
                stale,
                "{path}"
            );
        }
    }
}
