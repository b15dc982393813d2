//! GPU usage and temperature, as far as in-tree drivers report them in `/sys/class/drm`.
//!
//! amdgpu reports both; nouveau, radeon and xe report a temperature. NVIDIA's proprietary driver reports them only
//! through its own program, which [`crate::runtime::nvidia`] has PID 1 run.

use std::path::{Path, PathBuf};

use lucia_proto::base::limits::GPUS_MAX;

use super::os::{chip_temperature, find_sensor_dirs, hottest};
use crate::host::read;
use crate::host::root::Root;
use crate::runtime::nvidia::GpuUsage;

/// hwmon drivers that measure a GPU.
const CHIPS: &[&str] = &["amdgpu", "radeon", "nouveau", "xe", "i915"];

pub(super) fn read_gpu_usage(root: &Root) -> GpuUsage {
    let cards = active_cards(root);
    GpuUsage {
        percent: cards.iter().filter_map(|card| busy_percent(card)).max().map(f64::from),
        celsius: hottest(cards.iter().flat_map(|card| temperatures(card))),
    }
}

/// Returns up to 16 devices behind `card0`, `card1` and so on, without their connectors (`card0-DP-1`). Suspended
/// devices are skipped, since reading would wake them twice a minute.
fn active_cards(root: &Root) -> Vec<PathBuf> {
    let drm = root.join("sys/class/drm");
    let is_card = |name: &str| name.strip_prefix("card").is_some_and(read::is_all_digits);
    let card_dirs =
        read::sorted_entry_names(&drm, is_card).into_iter().take(GPUS_MAX).map(|name| drm.join(name).join("device"));
    card_dirs.filter(|card_dir| !read::is_suspended(card_dir)).collect()
}

/// Reads amdgpu's own usage figure. A value over 100 is a driver bug and counts as absent.
fn busy_percent(card: &Path) -> Option<u8> {
    read::number::<u8>(&card.join("gpu_busy_percent")).filter(|percent| *percent <= 100)
}

fn temperatures(card: &Path) -> Vec<f64> {
    let chips = find_sensor_dirs(&card.join("hwmon"), "hwmon", "name", CHIPS);
    // The edge sensor is what is usually meant by GPU temperature; the hotspot and memory run much hotter.
    chips.iter().filter_map(|chip| chip_temperature(chip, "edge")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    fn add_card(scratch: &Scratch, card: &str, files: &[(&str, &str)]) {
        for (file, text) in files {
            scratch.put(&format!("sys/class/drm/{card}/device/{file}"), text);
        }
    }

    #[test]
    fn busiest_and_hottest_gpu_are_reported() {
        let scratch = Scratch::new();
        assert_eq!(read_gpu_usage(&scratch.root()), GpuUsage::default());
        add_card(
            &scratch,
            "card0",
            &[
                ("gpu_busy_percent", "37\n"),
                ("hwmon/hwmon3/name", "amdgpu\n"),
                ("hwmon/hwmon3/temp1_label", "edge\n"),
                ("hwmon/hwmon3/temp1_input", "54000\n"),
                ("hwmon/hwmon3/temp2_label", "junction\n"),
                ("hwmon/hwmon3/temp2_input", "91000\n"),
            ],
        );
        assert_eq!(read_gpu_usage(&scratch.root()), GpuUsage { percent: Some(37.0), celsius: Some(54.0) });
        // A second GPU, and entries that belong to no GPU.
        add_card(
            &scratch,
            "card1",
            &[("hwmon/hwmon9/name", "nouveau"), ("hwmon/hwmon9/temp1_input", "61500"), ("gpu_busy_percent", "4")],
        );
        add_card(&scratch, "card0-DP-1", &[("gpu_busy_percent", "99")]);
        add_card(&scratch, "renderD128", &[("gpu_busy_percent", "99")]);
        add_card(&scratch, "card2", &[("hwmon/hwmon1/name", "nvme"), ("hwmon/hwmon1/temp1_input", "80000")]);
        assert_eq!(read_gpu_usage(&scratch.root()), GpuUsage { percent: Some(37.0), celsius: Some(61.5) });
        // A suspended GPU is not woken for a reading.
        add_card(&scratch, "card0", &[("power/runtime_status", "suspended\n")]);
        assert_eq!(read_gpu_usage(&scratch.root()), GpuUsage { percent: Some(4.0), celsius: Some(61.5) });
    }

    #[test]
    fn invalid_gpu_readings_are_absent() {
        for (busy, want) in [
            ("0", Some(0.0)),
            ("100", Some(100.0)),
            ("101", None),
            ("255", None),
            ("256", None),
            ("-1", None),
            ("1.5", None),
            ("NaN", None),
            ("", None),
        ] {
            let scratch = Scratch::new();
            add_card(&scratch, "card0", &[("gpu_busy_percent", busy)]);
            assert_eq!(read_gpu_usage(&scratch.root()).percent, want, "{busy:?}");
        }
        for (temperature, want) in
            [("150000", None), ("149999", Some(149.999)), ("-40000", None), ("x", None), ("99999999999", None)]
        {
            let scratch = Scratch::new();
            add_card(&scratch, "card0", &[("hwmon/hwmon0/name", "amdgpu"), ("hwmon/hwmon0/temp1_input", temperature)]);
            assert_eq!(read_gpu_usage(&scratch.root()).celsius, want, "{temperature:?}");
        }
        // GPUs beyond the limit are ignored.
        let scratch = Scratch::new();
        for card in 10..40 {
            add_card(&scratch, &format!("card{card}"), &[("gpu_busy_percent", &card.to_string())]);
        }
        assert_eq!(read_gpu_usage(&scratch.root()).percent, Some(25.0));
    }
}
