//! Formats the results of the `host` commands other than `host network`.

use std::time::Duration;

use machined_proto::v1::{
    CheckHostResponse, GetHostDisksResponse, GetHostUsageResponse, HostImage,
    ListHostContainersResponse, ListHostFilesResponse, ListHostImagesResponse,
    ListHostProcessesResponse, RemoveHostImageResponse,
};

use super::text::{escape, size, table, used_percent};
use crate::output::pluralize;
use crate::time;

/// Usage items below both limits are left out of the table.
const MIN_ITEM_BYTES: u64 = 1 << 20;
const MIN_ITEM_FILES: u64 = 1000;

pub(super) fn checks(response: &CheckHostResponse) -> String {
    let mut text = String::new();
    for check in &response.checks {
        let subject = format!("{} {}", check.kind, check.target);
        text += &escape(&format!(
            "{:8} {}: {}",
            check.result,
            subject.trim_end(),
            check.message
        ));
        if !check.next_step.is_empty() {
            text += &format!("\n           next: {}", escape(&check.next_step));
        }
        text.push('\n');
    }
    text
}

pub(super) fn disks(response: &GetHostDisksResponse) -> String {
    let disks = response.disks.iter().map(|disk| {
        [
            disk.device.clone(),
            size(disk.bytes),
            disk.model.clone(),
            disk.serial.clone(),
            format!("{:.0}%", disk.busy_percent),
            disk.write_latency_ms
                .map(|ms| format!("{ms:.1} ms"))
                .unwrap_or_default(),
        ]
    });
    let mounts = response.mounts.iter().map(|mount| {
        let if_measured = |bytes| {
            if mount.bytes == 0 {
                String::new()
            } else {
                size(bytes)
            }
        };
        [
            mount.device.clone(),
            format!(
                "{}{}",
                mount.file_system,
                if mount.read_only { " (read-only)" } else { "" }
            ),
            if_measured(mount.bytes),
            if_measured(mount.free_bytes),
            used_percent(mount.bytes, mount.free_bytes),
            used_percent(mount.inodes, mount.free_inodes),
            mount.path.clone(),
        ]
    });
    table(
        ["DISK", "SIZE", "MODEL", "SERIAL", "BUSY", "WRITE LATENCY"],
        disks,
    ) + "\n"
        + &table(
            [
                "DEVICE",
                "TYPE",
                "SIZE",
                "FREE",
                "USED",
                "INODES",
                "MOUNTED ON",
            ],
            mounts,
        )
}

pub(super) fn usage(response: &GetHostUsageResponse) -> String {
    let rows = response.categories.iter().flat_map(|category| {
        let items = category
            .largest
            .iter()
            .filter(|item| item.bytes >= MIN_ITEM_BYTES || item.files >= MIN_ITEM_FILES);
        let items = items.map(|item| {
            [
                size(item.bytes),
                item.files.to_string(),
                format!("  {}", item.name),
            ]
        });
        std::iter::once([
            size(category.bytes),
            category.files.to_string(),
            category.name.clone(),
        ])
        .chain(items)
    });
    format!(
        "The state partition (/var) is {} full: {} of {} are free. etcd has its own partition.\n\n{}",
        used_percent(response.bytes, response.free_bytes),
        size(response.free_bytes),
        size(response.bytes),
        table(["SIZE", "FILES", "CATEGORY AND LARGEST ITEMS"], rows)
    )
}

pub(super) fn processes(response: &ListHostProcessesResponse, all: bool) -> String {
    let shown = response.processes.iter().filter(|process| {
        all || process.owner != "kernel" || process.cpu_percent > 0.0 || process.state == "D"
    });
    let rows = shown.map(|process| {
        [
            process.pid.to_string(),
            process.name.clone(),
            process.state.clone(),
            format!("{:.0}%", process.cpu_percent),
            time::format_duration(Duration::from_millis(process.cpu_ms)),
            size(process.memory_bytes),
            process.threads.to_string(),
            process.owner.clone(),
        ]
    });
    table(
        [
            "PID",
            "NAME",
            "STATE",
            "CPU",
            "CPU TIME",
            "MEMORY",
            "THREADS",
            "UNIT OR POD",
        ],
        rows,
    )
}

pub(super) fn containers(response: &ListHostContainersResponse) -> String {
    let rows = response.containers.iter().map(|container| {
        [
            container.pod.clone(),
            container.name.clone(),
            match container.exit_code {
                Some(code) => format!("{} {code} ({})", container.state, container.reason),
                None => container.state.clone(),
            },
            container.restarts.to_string(),
            time::format_timestamp(container.created_ms),
            container.image.clone(),
        ]
    });
    table(
        ["POD", "CONTAINER", "STATE", "RESTARTS", "CREATED", "IMAGE"],
        rows,
    )
}

pub(super) fn images(response: &ListHostImagesResponse) -> String {
    let rows = response.images.iter().map(|image| {
        [
            short_id(image),
            size(image.bytes),
            match image.used_by.len() {
                _ if image.pinned => "pinned".to_owned(),
                0 => "unused".to_owned(),
                count => pluralize(count, "pod"),
            },
            tags_or_digests(image),
        ]
    });
    table(["ID", "SIZE", "USE", "IMAGE"], rows)
}

pub(super) fn removed_image(response: &RemoveHostImageResponse) -> String {
    let image = response.image.clone().unwrap_or_default();
    escape(&format!(
        "removed image {} {}",
        short_id(&image),
        tags_or_digests(&image)
    )) + "\n"
}

fn short_id(image: &HostImage) -> String {
    image
        .id
        .trim_start_matches("sha256:")
        .chars()
        .take(12)
        .collect()
}

fn tags_or_digests(image: &HostImage) -> String {
    let (digests, tags): (Vec<_>, Vec<_>) = image
        .names
        .iter()
        .map(String::as_str)
        .partition(|name| name.contains('@'));
    if tags.is_empty() { digests } else { tags }.join(" ")
}

pub(super) fn files(response: &ListHostFilesResponse) -> String {
    let rows = response.files.iter().map(|file| {
        [
            file.kind.clone(),
            if file.kind == "file" {
                size(file.bytes)
            } else {
                String::new()
            },
            match file.link_target.as_str() {
                "" => file.name.clone(),
                target => format!("{} -> {target}", file.name),
            },
        ]
    });
    table(["TYPE", "SIZE", "NAME"], rows)
}
