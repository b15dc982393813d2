use lucia_proto::base::json;
use lucia_proto::node::queries::{TOP_LISTED_MAX, TOP_PROCESSES_MAX};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;

use super::*;
use crate::host::scratch::Scratch;

/// Samples a machine on which `write` puts the files of second 0, and then of second 1.
async fn sample(scratch: &Scratch, write: impl Fn(u64)) -> Value {
    write(0);
    let (root, start) = (scratch.root(), Instant::now());
    let (lists, ()) = tokio::join!(biased; sample_top(&root), async { write(1) });
    assert!(start.elapsed() >= SAMPLE);
    json::from_str(&json::to_string(&lists).unwrap(), 1 << 20, 8).unwrap()
}

fn put_process(scratch: &Scratch, pid: u32, name: &str, ticks: u64, started: u64) {
    let stat =
        format!("{pid} ({name}) S 0 1 1 0 -1 4194560 9 9 9 9 {ticks} {ticks} 77 77 20 0 1 0 {started} 999 0 5\n");
    scratch.put(&format!("proc/{pid}/stat"), &stat);
}

fn listen_as_engine(scratch: &Scratch) -> UnixListener {
    scratch.put("run/docker.pid", &std::process::id().to_string());
    UnixListener::bind(scratch.root().join("run/docker.sock")).unwrap()
}

#[tokio::test(start_paused = true)]
async fn both_layouts_give_the_figures_of_cgtop_and_docker_stats() {
    let id = "ab".repeat(32);
    for is_unified in [true, false] {
        let scratch = Scratch::new();
        // It never answers, so the container is shown by its id.
        let _engine = listen_as_engine(&scratch);
        let container = if is_unified { format!("system.slice/docker-{id}.scope") } else { format!("docker/{id}") };
        let lists = sample(&scratch, |second| {
            let (micros, bytes) = (7 + second * 1_500_000, 5 + second * 100);
            for path in [
                "system.slice/system-a.slice/a@1.service",
                "system.slice/system-a.slice/a@1.service/b.scope",
                &container,
            ] {
                let put = |hierarchy, file, text: &str| {
                    scratch.put(&format!("sys/fs/cgroup/{hierarchy}/{path}/{file}"), text)
                };
                if is_unified {
                    scratch.put("sys/fs/cgroup/cgroup.controllers", "");
                    put(".", "cpu.stat", &format!("usage_usec {micros}\nuser_usec 1\n"));
                    put(".", "memory.current", "9000\n");
                    put(".", "memory.stat", "inactive_file_x 1\ninactive_file 2000\n");
                    put(
                        ".",
                        "io.stat",
                        &format!("8:0 rbytes={bytes} wbytes={bytes} rios=1\n7:0 \n8:16 rbytes={bytes} wbytes=3\n"),
                    );
                } else {
                    put("systemd", "tasks", "");
                    if *path == container {
                        put("cpuacct", "cpuacct.usage", &format!("{micros}000\n"));
                    } else {
                        put("unified", "cpu.stat", &format!("usage_usec {micros}\n"));
                    }
                    put("memory", "memory.usage_in_bytes", "9000\n");
                    put("memory", "memory.stat", "inactive_file 1\ntotal_inactive_file 2000\n");
                    let io = format!(
                        "8:0 Read {bytes}\n8:0 Write {bytes}\n8:0 Total {micros}\n8:16 Read {bytes}\nTotal 1\n"
                    );
                    put("blkio", "blkio.throttle.io_service_bytes_recursive", &io);
                }
            }
        })
        .await;
        let list = |name, memory| {
            json!({"count": 1, "first": [
                {"name": name, "cpuMillicores": 1500, "memoryBytes": memory, "readPerSecond": 200, "writtenPerSecond": 100},
            ]})
        };
        assert_eq!(lists, json!({"units": list("a@1.service", 9000), "containers": list("abababababab", 7000)}));
    }
}

#[tokio::test]
async fn container_has_the_name_that_the_engine_gives() {
    let (scratch, id) = (Scratch::new(), "ab".repeat(32));
    let engine = listen_as_engine(&scratch);
    let root = scratch.root();
    let serve = async {
        let (mut stream, _) = engine.accept().await.unwrap();
        assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
        let body =
            json!([{"Id": id, "Names": ["/app/link", "/web"], "State": "", "Status": "", "Labels": null}]).to_string();
        stream
            .write_all(format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes())
            .await
            .unwrap();
    };
    let (listed, ()) = tokio::join!(DockerClient::if_running(&root).unwrap().list_containers(), serve);
    assert_eq!(name_or_short_id(&listed.unwrap(), &id), "web");
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_read_is_unknown() {
    let scratch = Scratch::new();
    assert_eq!(sample(&scratch, |_| put_process(&scratch, 2, "visible", 1, 1)).await, json!({}));
    let lists = sample(&scratch, |second| {
        scratch.put("sys/fs/cgroup/cgroup.controllers", "");
        // The unit is restarted during the sample.
        scratch.put("sys/fs/cgroup/_cpu.service/cpu.stat", &format!("usage_usec {}\n", 9 - second));
        scratch.put("sys/fs/cgroup/_cpu.service/memory.current", "18446744073709551615\n");
        scratch.put("sys/fs/cgroup/_cpu.service/io.stat", "8:0 rbytes=x wbytes=1\n");
    })
    .await;
    assert_eq!(lists, json!({"units": {"count": 1, "first": [{"name": "cpu.service"}]}}));
}

#[tokio::test(start_paused = true)]
async fn process_cannot_hide_or_forge_figures_with_its_name() {
    let scratch = Scratch::new();
    let lists = sample(&scratch, |second| {
        put_process(&scratch, 1, "systemd", 500, 1);
        put_process(&scratch, 20, "a) R 9 9\n\u{1b}[m", 500 + second * 50, 1);
        put_process(&scratch, 3, "", 500 + second * 20, 1);
        put_process(&scratch, 4, "reused", [500, 10][usize::from(second > 0)], second);
        scratch.put("proc/20/cmdline", "--password=secret");
    })
    .await;
    let process = |name, pid, cpu| json!({"name": name, "pid": pid, "cpuMillicores": cpu, "memoryBytes": 0});
    let first =
        [process("a) R 9 9??[m", 20, 1000), process("?", 3, 400), process("reused", 4, 200), process("systemd", 1, 0)];
    assert_eq!(lists, json!({"processes": {"count": 4, "first": first}}));
}

#[test]
fn own_process_is_read_from_the_real_kernel() {
    let own = ProcessReading::take(&Root::system(), std::process::id()).unwrap();
    assert_eq!(own.name, std::fs::read_to_string("/proc/self/comm").unwrap().trim_end());
    assert!(own.started > 0 && (100..1 << 20).contains(&own.resident_pages));
}

#[test]
fn longest_answer_can_be_sent() {
    let most = Some(DISK_BYTES_MAX - 1);
    let list = |name: String, count| {
        let (name, pid) = (name.parse().unwrap(), Some(u32::MAX));
        let one = Consumer {
            name,
            pid,
            cpu_millicores: pid,
            memory_bytes: most,
            read_per_second: most,
            written_per_second: most,
        };
        vec![one; count].into_iter()
    };
    let lists = TopLists {
        units: Some(list("\\".repeat(128), TOP_LISTED_MAX).collect()),
        containers: Some(list("a".repeat(128), TOP_LISTED_MAX).collect()),
        processes: Some(list("\\".repeat(64), TOP_PROCESSES_MAX).collect()),
    };
    let escaped = (0..2).fold(json::to_string(&lists).unwrap(), |text, _| json::to_string(&text).unwrap());
    assert!(escaped.len() <= super::super::ANSWER_BYTES_MAX, "{}", escaped.len());
}
