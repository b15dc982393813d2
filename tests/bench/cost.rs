//! CPU time, and V: the CPU time of one raw P-256 verify.

use std::sync::LazyLock;
use std::time::Duration;

use lucia_tests::sim::Failure;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::kill;
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _, UnparsedPublicKey,
};

use crate::size::Size;

/// Verifies in one measurement of V: about 20 ms.
const VERIFIES: u32 = 200;
/// A sample is dropped if its two V differ by more than this.
const MAX_V_DRIFT: f64 = 0.12;
/// Samples whose median is the figure.
const SAMPLES: u32 = 15;

/// The CPUs that this process was started with. "CPU 0" and "CPU 1" are the first two of them.
static ALLOWED_CPUS: LazyLock<Vec<usize>> = LazyLock::new(|| {
    let allowed = sched_getaffinity(Pid::from_raw(0)).unwrap_or_default();
    (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu) == Ok(true)).collect()
});

fn cpu_set(indices: &[usize]) -> Result<CpuSet, Failure> {
    let mut set = CpuSet::new();
    for index in indices {
        set.set(*ALLOWED_CPUS.iter().cycle().nth(*index).ok_or("cannot read the allowed CPUs")?)?;
    }
    Ok(set)
}

/// Pins the calling thread, and anything it starts later, to one CPU.
pub(crate) fn pin(cpu: usize) -> Result<(), Failure> {
    pin_process(Pid::from_raw(0), cpu)
}

/// Pins a process to one CPU. Threads that it starts later inherit this.
pub(crate) fn pin_process(pid: Pid, cpu: usize) -> Result<(), Failure> {
    Ok(sched_setaffinity(pid, &cpu_set(&[cpu])?)?)
}

/// Lets the calling thread, and what it starts from now on, run on both CPUs.
pub(crate) fn unpin() -> Result<(), Failure> {
    Ok(sched_setaffinity(Pid::from_raw(0), &cpu_set(&[0, 1])?)?)
}

/// Raises the open file limit to the maximum, also for children, since each node needs a connection.
pub(crate) fn raise_file_limit() -> Result<(), Failure> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, most, most)?)
}

/// CPU time of this thread.
pub(crate) fn thread_time() -> Result<Duration, Failure> {
    Ok(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?.into())
}

/// CPU time of another process, all its threads.
pub(crate) fn process_time(pid: i32) -> Result<Duration, Failure> {
    let pid = Pid::from_raw(pid);
    kill(pid, None)?;
    Ok(clock_gettime(ClockId::pid_cpu_clock_id(pid)?)?.into())
}

/// Resident memory of another process in bytes.
pub(crate) fn resident_bytes(pid: i32) -> Result<u64, Failure> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/statm"))?;
    let pages: u64 = text.split(' ').nth(1).ok_or("statm has no second field")?.parse()?;
    Ok(pages * 4096)
}

/// A key and a signature to measure V with.
pub(crate) struct Meter {
    public: Vec<u8>,
    signature: Vec<u8>,
    size: Size,
}

/// The result of a run of samples.
pub(crate) struct Cost {
    /// Median cost in V.
    pub(crate) v: f64,
    /// Samples dropped because the machine changed its speed.
    pub(crate) dropped: usize,
}

impl Meter {
    pub(crate) fn new(size: Size) -> Result<Self, Failure> {
        let random = SystemRandom::new();
        let document = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).map_err(|_| "no key")?;
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, document.as_ref(), &random)
            .map_err(|err| err.to_string())?;
        let signature = key.sign(&random, &[7; 900]).map_err(|_| "no signature")?;
        Ok(Self { public: key.public_key().as_ref().to_vec(), signature: signature.as_ref().to_vec(), size })
    }

    /// One V, in seconds of this thread's CPU time.
    pub(crate) fn verify_seconds(&self) -> Result<f64, Failure> {
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, &self.public);
        let before = thread_time()?;
        for _ in 0..VERIFIES {
            key.verify(&[7; 900], &self.signature).map_err(|_| "the meter's own signature failed")?;
        }
        Ok((thread_time()? - before).as_secs_f64() / f64::from(VERIFIES))
    }

    /// Returns the median cost of one unit in V. `sample` runs some units and returns their count and CPU time.
    pub(crate) fn cost(&self, mut sample: impl FnMut() -> Result<(u32, Duration), Failure>) -> Result<Cost, Failure> {
        let (mut costs, mut dropped) = (Vec::new(), 0);
        // The first sample only warms the caches.
        sample()?;
        let samples = usize::try_from(self.size.count(SAMPLES))?;
        while costs.len() < samples && dropped < 20 * samples {
            let before = self.verify_seconds()?;
            let (units, spent) = sample()?;
            let after = self.verify_seconds()?;
            // Beside other tests, no two V agree.
            if self.size != Size::Tiny && (before - after).abs() / before.min(after) > MAX_V_DRIFT {
                dropped += 1;
                continue;
            }
            costs.push(spent.as_secs_f64() / f64::from(units) / ((before + after) / 2.0));
        }
        costs.sort_by(f64::total_cmp);
        let v = costs.get(costs.len() / 2).copied().ok_or("every sample was dropped: the machine is too uneven")?;
        Ok(Cost { v, dropped })
    }
}
