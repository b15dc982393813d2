//! The check against a scripted engine and scripted programs.
//!
//! No test machine has a GPU. The values and messages of `nvidia-smi` are from published output of real machines, put
//! into the columns of our queries.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixListener;

use serde_json::json;

use super::nvidia::{GpuUsage, read_usage};
use super::*;
use crate::host::scratch::Scratch;
use crate::systemd::fake::ScriptedResult::{self, Exit};
use crate::systemd::fake::{FakeRunner, RunnerCall};
use crate::systemd::program::NvidiaQuery;

const GPU: &str = "sys/bus/pci/devices/0000:01:00.0";
const TOOLKIT: &str = "usr/bin/nvidia-container-runtime-hook";
const T4: &str = "GPU-d37e67a5-91dd-3774-a5cb-99096249601a, 15360, 515.105.01, Tesla T4\n";
const T4_CAPABILITY: &str = "GPU-d37e67a5-91dd-3774-a5cb-99096249601a, 7.5\n";
const T4_SUMMARY: &str = "| NVIDIA-SMI 515.105.01   Driver Version: 515.105.01   CUDA Version: 11.7     |\n";
const MISMATCH: &str = "Failed to initialize NVML: Driver/library version mismatch\nNVML library version: 535.183\n";

pub(crate) fn install_docker(scratch: &Scratch) {
    scratch.put("usr/sbin/dockerd", "");
    scratch.put("usr/bin/docker", "");
}

pub(crate) fn install_nvidia(scratch: &Scratch) {
    for file in ["proc/driver/nvidia/gpus/0000:01:00.0/information", "usr/bin/nvidia-smi", TOOLKIT] {
        scratch.put(file, "");
    }
}

/// Installs Docker with a socket that nothing answers yet, as systemd holds it for a stopped engine.
fn listen(scratch: &Scratch) -> UnixListener {
    install_docker(scratch);
    scratch.put("run/other", "");
    UnixListener::bind(scratch.root().join("run/docker.sock")).unwrap()
}

fn machine_with_engine() -> Scratch {
    let scratch = Scratch::new();
    let listener = listen(&scratch);
    scratch.put("run/docker.pid", "1");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let (mut request, body) = ([0; 1024], r#"{"Version":"26.1.5+dfsg1","ApiVersion":"1.45"}"#);
            assert!(stream.read(&mut request).unwrap() > 0 && request.starts_with(b"GET /version "));
            write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
        }
    });
    scratch
}

/// Returns a runner with a recent Compose, and an `nvidia-smi` that answers its three queries like this.
fn nvidia_runner(answers: [(i32, &str); 3]) -> FakeRunner {
    let answers = answers.map(|(code, text)| (code, &*text.to_owned().leak()));
    FakeRunner::new(move |call| {
        let (code, text) = match call {
            RunnerCall::Run(Program::ShowComposeVersion) => (0, "2.26.1-4\n"),
            RunnerCall::Run(Program::QueryNvidia(NvidiaQuery::Gpus)) => answers[0],
            RunnerCall::Run(Program::QueryNvidia(NvidiaQuery::Capabilities)) => answers[1],
            RunnerCall::Run(Program::QueryNvidia(NvidiaQuery::Summary)) => answers[2],
            _ => panic!("{call:?} was not scripted"),
        };
        Exit(code, text)
    })
}

fn t4_runner() -> FakeRunner {
    nvidia_runner([(0, T4), (0, T4_CAPABILITY), (0, T4_SUMMARY)])
}

async fn check(scratch: &Scratch, runner: &FakeRunner) -> RuntimeCheck {
    check_runtime(&scratch.root(), runner, RuntimeSetup::read(&scratch.root())).await
}

/// Returns the state and the kinds of problem, as in `Failed NoCompose`.
fn verdict(check: &RuntimeCheck) -> String {
    let report = check.report.as_ref().unwrap();
    assert_eq!(report.message.as_ref().map(ToString::to_string), check.problems.first().map(ToString::to_string));
    let kinds = check.problems.iter().map(|problem| format!(" {problem:?}").split('(').next().unwrap().to_owned());
    format!("{:?}{}", report.state, kinds.collect::<String>())
}

#[tokio::test]
async fn ready_needs_a_running_engine_and_recent_compose() {
    let scratch = machine_with_engine();
    let long = &*"x".repeat(5000).leak();
    for (code, output, expected, version) in [
        (0, "2.26.1-4\n", "Ready", Some("2.26.1-4")),
        (0, "v2.20.0\n", "Ready", Some("2.20.0")),
        (0, "2.100.0", "Ready", Some("2.100.0")),
        (0, "5.0.1", "Ready", Some("5.0.1")),
        (0, "2.19.1", "Failed OldCompose", Some("2.19.1")),
        (0, "2.3.3", "Failed OldCompose", Some("2.3.3")),
        (0, "1.29.2", "Failed OldCompose", Some("1.29.2")),
        (0, "dev", "Failed NoCompose", None),
        (0, "", "Failed NoCompose", None),
        (1, "2.26.1", "Failed NoCompose", None),
        (125, "unknown flag: --short\nSee 'docker --help'.\n", "Failed NoCompose", None),
        (1, long, "Failed NoCompose", None),
    ] {
        let check = check(&scratch, &FakeRunner::new(move |_| Exit(code, output))).await;
        assert_eq!(verdict(&check), expected, "{output}");
        let report = check.report.unwrap();
        assert_eq!(report.compose_version.as_ref().map(Text::as_str), version);
        assert_eq!(report.docker_version.unwrap().as_str(), "26.1.5+dfsg1");
    }
    assert_eq!(verdict(&check(&scratch, &FakeRunner::new(|_| ScriptedResult::Unreachable)).await), "Failed NoCompose");
    std::fs::remove_file(scratch.root().join(DOCKER)).unwrap();
    assert_eq!(verdict(&check(&scratch, &FakeRunner::expecting_no_calls()).await), "Failed NoClient");
}

#[tokio::test]
async fn machine_without_docker_reports_only_its_gpus() {
    let scratch = Scratch::new();
    // Podman provides this command too.
    scratch.put("usr/bin/docker", "");
    assert_eq!(RuntimeSetup::read(&scratch.root()).unchecked_report(), None);
    assert_eq!(check(&scratch, &FakeRunner::expecting_no_calls()).await.report, None);
    install_nvidia(&scratch);
    let report = check(&scratch, &t4_runner()).await.report.unwrap();
    assert_eq!((report.is_installed(), report.gpus.len()), (false, 1));
}

#[tokio::test(start_paused = true)]
async fn stopped_engine_is_left_alone_and_hung_one_fails() {
    let scratch = Scratch::new();
    let listener = listen(&scratch);
    listener.set_nonblocking(true).unwrap();
    assert_eq!(RuntimeSetup::read(&scratch.root()).unchecked_report().unwrap().state, RuntimeState::Preparing);
    assert_eq!(verdict(&check(&scratch, &t4_runner()).await), "Failed EngineStopped");
    assert!(listener.accept().is_err(), "a connection would make systemd start the engine");
    scratch.put("run/docker.pid", "1");
    assert_eq!(verdict(&check(&scratch, &t4_runner()).await), "Failed EngineUnreachable");
}

#[tokio::test]
async fn nvidia_gpu_needs_a_working_driver_and_the_toolkit() {
    let scratch = machine_with_engine();
    let root = scratch.root();
    for (vendor, class, expected) in
        [("0x1002", "0x030000", "Ready"), ("0x10de", "0x040300", "Ready"), ("0x10de", "0x030200", "Ready NoDriver")]
    {
        scratch.put(&format!("{GPU}/vendor"), vendor);
        scratch.put(&format!("{GPU}/class"), class);
        assert_eq!(verdict(&check(&scratch, &t4_runner()).await), expected);
    }
    std::os::unix::fs::symlink("../../drivers/vfio-pci", root.join(GPU).join("driver")).unwrap();
    assert_eq!(verdict(&check(&scratch, &t4_runner()).await), "Ready");

    install_nvidia(&scratch);
    assert_eq!(verdict(&check(&scratch, &t4_runner()).await), "Ready");
    for answer in [(18, MISMATCH), (6, "No devices were found\n"), (0, "")] {
        assert_eq!(verdict(&check(&scratch, &nvidia_runner([answer; 3])).await), "Failed DriverFailed");
    }
    std::fs::remove_file(root.join(TOOLKIT)).unwrap();
    let check = check(&scratch, &t4_runner()).await;
    assert_eq!(verdict(&check), "Failed NoToolkit");
    assert_eq!(check.report.unwrap().gpus.len(), 1);
}

#[tokio::test]
async fn gpus_and_versions_come_from_nvidia_smi() {
    let scratch = machine_with_engine();
    install_nvidia(&scratch);
    let report = async |answers: [(i32, &str); 3]| json!(check(&scratch, &nvidia_runner(answers)).await.report);
    assert_eq!(
        report([(0, T4), (0, T4_CAPABILITY), (0, T4_SUMMARY)]).await,
        json!({
            "state": "Ready", "dockerVersion": "26.1.5+dfsg1", "composeVersion": "2.26.1-4",
            "driverVersion": "515.105.01", "cudaVersion": "11.7",
            "gpus": [{
                "vendor": "nvidia", "model": "Tesla T4", "memoryBytes": 15_u64 << 30, "computeCapability": "7.5",
                "uuid": "GPU-d37e67a5-91dd-3774-a5cb-99096249601a",
            }],
        })
    );

    let rtx = "GPU-22b2c6ac-2d49-4863-197c-9c469071178a, 7979, 440.64, GeForce RTX 2080\n";
    let old = report([(0, rtx), (2, "Field \"compute_cap\" is not a valid field to query.\n"), (0, "")]).await;
    assert_eq!(json!([old["state"], old["gpus"][0]["computeCapability"]]), json!(["Ready", "unknown"]));

    let gb10 = "GPU-d991dc71-7825-0bf8-3339-cb2e7ead6a32, [N/A], 595.71.05, NVIDIA GB10\n";
    let summary = "| NVIDIA-SMI 610.43.02              KMD Version: 610.43.02     CUDA UMD Version: 13.3     |\n";
    let new = report([(0, gb10), (0, T4_CAPABILITY), (0, summary)]).await;
    assert_eq!(
        json!([new["cudaVersion"], new["gpus"][0]["memoryBytes"], new["gpus"][0]["computeCapability"]]),
        json!(["13.3", 0, "unknown"])
    );

    let hostile =
        format!("nonsense\nMIG-1, 1, 1, x\nGPU-1, 9999999999, 1, \u{1b}{}\n{}", "x".repeat(500), T4.repeat(40));
    let bounded = report([(0, &hostile), (0, ""), (0, "CUDA Version: N/A")]).await;
    assert_eq!(bounded["gpus"].as_array().unwrap().len(), 16);
    assert_eq!(
        json!([bounded["cudaVersion"], bounded["gpus"][0]["memoryBytes"], bounded["gpus"][0]["model"]]),
        json!([null, 0, "x".repeat(128)])
    );
}

#[tokio::test]
async fn nvidia_usage_is_in_bounds_or_absent() {
    let scratch = Scratch::new();
    let (root, idle) = (scratch.root(), FakeRunner::expecting_no_calls());
    scratch.put("usr/bin/nvidia-smi", "");
    assert_eq!(read_usage(&root, &idle).await, Some(GpuUsage::default()));
    install_nvidia(&scratch);
    for (output, percent, celsius) in [
        ("0, 40\n", Some(0.0), Some(40.0)),
        ("86, 45\n3, 71\n", Some(86.0), Some(71.0)),
        ("[N/A], 36\n", None, Some(36.0)),
        ("100, [Unknown Error]\n", Some(100.0), None),
        ("101, 150\nNaN, -40\n-1, inf\n", None, None),
        ("", None, None),
    ] {
        let runner = FakeRunner::new(move |_| Exit(0, output));
        assert_eq!(read_usage(&root, &runner).await, Some(GpuUsage { percent, celsius }), "{output}");
    }
    scratch.put(&format!("{GPU}/power/runtime_status"), "suspended\n");
    assert_eq!(read_usage(&root, &idle).await, Some(GpuUsage::default()));
}
