//! The options of a Kubernetes pool, and what `kubectl` says about their defaults.

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, fs};

use clap::Args;
use muster_node::pools::run_command;
use muster_plan::arguments::read_text;
use muster_pool::systems::check_pod;
use muster_pool::systems::default_pod;
use muster_pool::systems::{CommandInput, CommandLine, KubernetesSettings};
use muster_pool::{BatchSystem, Definition, ProgramUrl};
use muster_proto::diagnostic::CommandError;
use muster_session::FileError;
use serde_json::Value;

use crate::pool_site::PoolError;

// No doc comment: clap would use it as the description of each command.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct KubernetesOptions {
    /// Image in which workers and their tasks run. It needs /bin/sh and glibc, but not Muster
    #[arg(long, value_name = "IMAGE", help_heading = HEADING)]
    pub image: Option<String>,
    /// Image with BusyBox, which fetches Muster into each pod [default: busybox:1.37.0]
    #[arg(long, value_name = "IMAGE", help_heading = HEADING)]
    pub init_image: Option<String>,
    /// Context of kubectl [default: the current context]
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    pub context: Option<String>,
    /// Namespace of the pods [default: the context's namespace]
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    pub namespace: Option<String>,
    /// File with parts of a pod in YAML or JSON, for example volumes and tolerations. The text
    /// itself may be given instead of a file
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    pub pod_template: Option<String>,
}

impl KubernetesOptions {
    /// Returns the options that would recreate `settings`.
    pub(super) fn of(settings: &KubernetesSettings) -> KubernetesOptions {
        KubernetesOptions {
            image: Some(settings.image.clone()),
            init_image: Some(settings.init_image.clone())
                .filter(|image| image != KubernetesSettings::DEFAULT_INIT_IMAGE),
            context: settings.context.clone(),
            namespace: Some(settings.namespace.clone()),
            pod_template: settings.template.clone(),
        }
    }

    pub(super) fn to_arguments(&self) -> Vec<String> {
        let values = [
            ("image", &self.image),
            ("init-image", &self.init_image),
            ("context", &self.context),
            ("namespace", &self.namespace),
            ("pod-template", &self.pod_template),
        ];
        let given = values.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        given.map(|(name, value)| format!("--{name}={value}")).collect()
    }

    /// Fills in the defaults. `kubectl_options` are the pool's options after `--`.
    pub fn system(
        self,
        program: Option<ProgramUrl>,
        kubectl_options: &[String],
    ) -> Result<BatchSystem, CommandError> {
        let refuse = |message: &str| PoolError::BadOption(message.to_owned());
        let image = self.image.as_ref().filter(|image| !image.is_empty()).ok_or_else(|| {
            refuse("a Kubernetes pool needs --image, an image with your tasks' software")
        })?;
        if program.as_ref().is_some_and(|program| program.url.starts_with("s3://")) {
            return Err(refuse("pods need a --program-url with https:// or http://").into());
        }
        let (context, namespace) = self.place(kubectl_options)?;
        let template = self.pod_template.as_deref().map(read_template).transpose()?;
        let pod = template.as_deref().map_or_else(|| Ok(default_pod()), merge);
        let pod = pod.map_err(|error| refuse(&format!("--pod-template is refused: {error}")))?;
        let init_image = self.init_image.as_deref();
        Ok(BatchSystem::Kubernetes(Box::new(KubernetesSettings {
            image: image.clone(),
            init_image: init_image.unwrap_or(KubernetesSettings::DEFAULT_INIT_IMAGE).to_owned(),
            context,
            namespace,
            program,
            template,
            pod,
        })))
    }

    /// Returns the context and the namespace.
    fn place(&self, kubectl_options: &[String]) -> Result<(Option<String>, String), PoolError> {
        if let (Some(context), Some(namespace)) = (&self.context, &self.namespace) {
            return Ok((Some(context.clone()), namespace.clone()));
        }
        let mut args = Vec::from_iter(self.context.iter().map(|name| format!("--context={name}")));
        args.extend_from_slice(kubectl_options);
        args.extend(["config", "view", "--minify", "--output=json"].map(str::to_owned));
        let (context, namespace) = match kubectl(args, CommandInput::Nothing) {
            Ok(config) => {
                let text = |path| config.pointer(path)?.as_str().map(str::to_owned);
                (text("/contexts/0/name"), text("/contexts/0/context/namespace"))
            }
            // In a pod, `kubectl` needs no context.
            Err(_)
                if self.context.is_none() && env::var_os("KUBERNETES_SERVICE_HOST").is_some() =>
            {
                (None, fs::read_to_string(OWN_NAMESPACE_FILE).ok())
            }
            Err(error) => {
                let message = format!("a Kubernetes pool needs kubectl with a context: {error}");
                return Err(PoolError::BadOption(message));
            }
        };
        let namespace = self.namespace.clone().or(namespace).filter(|name| !name.is_empty());
        Ok((context, namespace.unwrap_or_else(|| "default".to_owned())))
    }
}

/// Lets a Kubernetes pool find its cluster as the `previous` pool did, unless the user has said
/// otherwise. A repeated `muster up` may run in a shell without `KUBECONFIG`.
pub(crate) fn keep_kubeconfig(pool: &mut Definition, previous: &Definition) {
    if let [BatchSystem::Kubernetes(_), BatchSystem::Kubernetes(_)] =
        [&pool.system, &previous.system]
        && let Some(files) = previous.environment.get("KUBECONFIG")
    {
        pool.environment.entry("KUBECONFIG".to_owned()).or_insert_with(|| files.clone());
    }
}

/// Makes the path of `--kubeconfig` absolute, because the foreman has another working directory.
pub(super) fn with_absolute_kubeconfig(options: &[String]) -> Vec<String> {
    let absolute = |path: &str| {
        std::path::absolute(path)
            .map_or_else(|_| path.to_owned(), |path| path.display().to_string())
    };
    let previous = [""].into_iter().chain(options.iter().map(String::as_str));
    let convert = |(option, previous): (&String, &str)| match option.strip_prefix("--kubeconfig=") {
        Some(path) => format!("--kubeconfig={}", absolute(path)),
        None if previous == "--kubeconfig" => absolute(option),
        None => option.clone(),
    };
    options.iter().zip(previous).map(convert).collect()
}

/// Returns the template's text, which always ends with a newline so that it is never taken for a
/// file's name.
fn read_template(given: &str) -> Result<String, FileError> {
    let text = if given.contains('\n') || given.starts_with('{') {
        given.to_owned()
    } else {
        read_text(given).map_err(|source| FileError::new(Path::new(given), source))?
    };
    Ok(format!("{}\n", text.trim_end()))
}

/// Merges a template into the default pod by Kubernetes's own rules, without asking a server.
fn merge(template: &str) -> Result<Value, String> {
    let args = ["patch", "--local", "--filename=-", "--output=json", "--patch", template];
    let default_pod = CommandInput::Text(default_pod().to_string());
    let pod = kubectl(args.map(str::to_owned).into(), default_pod)?;
    check_pod(&pod).map(|()| pod)
}

fn kubectl(mut words: Vec<String>, input: CommandInput) -> Result<Value, String> {
    words.insert(0, "kubectl".to_owned());
    let ran = run_command(&CommandLine { words, input }, &BTreeMap::new());
    serde_json::from_str(ran.result()?).map_err(|error| format!("kubectl printed no JSON: {error}"))
}

const HEADING: &str = "Kubernetes";
const OWN_NAMESPACE_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";
