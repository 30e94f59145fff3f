//! Chooses between virtual machines and containers for a new cluster, and checks that the host can
//! run them. Nothing is written or started yet.

use super::emulator::Emulator;
use super::image::{self, NodeImageDirectory};
use super::options::{BackendChoice, CreateClusterArgs, DEFAULT_VM_MEMORY_MIB};
use super::probe::{self, MeasuredVmSpeed};
use super::state::{ContainerSettings, LocalCluster, VmBootSettings};
use super::{container, plan, tpm};
use crate::failure::Failure;
use crate::wait::ProgressPrinter;

/// Returns the state of a new cluster, and its Kubernetes version.
pub(super) async fn plan_cluster(
    args: &CreateClusterArgs,
    progress: &mut ProgressPrinter,
) -> Result<(LocalCluster, String), Failure> {
    let choice = backend_for_flags(args)?;
    let image = image::fetch_and_unpack_if_needed(&args.image, args.image_digest.as_deref())?;
    let image = NodeImageDirectory::open(&image)?;
    if args.encrypt {
        tpm::require_tpm(image.emulator).await?;
    }
    let version = image.select_kubernetes_version(args.kubernetes_version.as_deref())?;
    let check_containers = || container::check_host(Some(&image), args.uplink);
    // `None` selects containers.
    let speed = match choice {
        BackendChoice::Qemu => Some(measure_speed(&image, progress).await?),
        BackendChoice::Container => check_containers().map(|()| None).map_err(|failure| {
            failure.with_next_step("meet the requirements, or use --backend qemu")
        })?,
        BackendChoice::Auto => match check_containers() {
            Err(failure) => {
                crate::tell!("{}", failure.message);
                Some(measure_speed(&image, progress).await?)
            }
            Ok(()) if probe::may_accelerate(image.emulator) => {
                let speed = measure_speed(&image, progress).await;
                speed.ok().filter(|speed| speed.accelerated)
            }
            Ok(()) => None,
        },
    };
    let folder = image.folder().to_owned();
    let Some(speed) = speed else {
        if choice == BackendChoice::Auto {
            progress.print_if_changed(
                "backend",
                "KVM is unavailable, so the machines are containers",
            );
        }
        let settings = ContainerSettings {
            image: folder,
            disk: args.size.disk,
            uplink: args.uplink,
        };
        return Ok((
            plan::new_local_cluster_state(args, Some(settings))?,
            version,
        ));
    };
    progress.print_if_changed("speed", &describe_speed(speed, image.emulator));
    let mut state = plan::new_local_cluster_state(args, None)?;
    state.boots = Some(VmBootSettings {
        image: folder,
        size: args.size.clone(),
        speed,
    });
    Ok((state, version))
}

/// Refuses a flag that the back end would ignore. With `auto`, such a flag selects the other back end.
fn backend_for_flags(args: &CreateClusterArgs) -> Result<BackendChoice, Failure> {
    let vm_flags = [
        ("--encrypt", args.encrypt),
        ("--firmware", args.size.firmware),
        ("--memory", args.size.memory != DEFAULT_VM_MEMORY_MIB),
        ("--cpus", args.size.cpus.is_some()),
    ];
    let vm_flag = vm_flags
        .iter()
        .find(|(_, given)| *given)
        .map(|(flag, _)| flag);
    match (args.backend, vm_flag, args.uplink) {
        (BackendChoice::Qemu, _, true) => Err(Failure::usage("virtual machines have no uplink")
            .with_next_step("omit --uplink, or use --backend container")),
        (BackendChoice::Container, Some(flag), _) | (_, Some(flag), true) => {
            Err(Failure::usage(format!(
                "{flag} does not apply to container machines, which use the host's kernel, memory \
                 and CPUs"
            ))
            .with_next_step(format!("omit {flag}, or use --backend qemu")))
        }
        (_, Some(_), false) => Ok(BackendChoice::Qemu),
        (_, None, true) => Ok(BackendChoice::Container),
        (choice, None, false) => Ok(choice),
    }
}

async fn measure_speed(
    image: &NodeImageDirectory,
    progress: &mut ProgressPrinter,
) -> Result<MeasuredVmSpeed, Failure> {
    progress.print_if_changed(
        "speed",
        "booting a small test machine to measure this host's speed",
    );
    let probing = probe::measure_host_speed(image);
    progress
        .run_with_still_waiting_messages("the speed test", probing)
        .await
}

fn describe_speed(speed: MeasuredVmSpeed, emulator: Emulator) -> String {
    let how = match emulator.accelerator {
        Some(accelerator) if speed.accelerated => format!(
            "the local cluster's virtual machines run with {} acceleration",
            accelerator.name()
        ),
        Some(accelerator) => format!(
            "{} is unavailable, so machines are emulated",
            accelerator.name()
        ),
        None => format!(
            "the image is for {}, which is not this host's architecture, so machines are emulated",
            emulator.architecture
        ),
    };
    format!(
        "{how}; the local cluster's timeouts are {:.0} times as long as on typical hardware",
        speed.factor
    )
}

#[cfg(test)]
mod tests {
    use BackendChoice::{Auto, Container, Qemu};

    use super::super::plan::tests::args;
    use super::*;

    #[test]
    fn flags_of_one_back_end_select_it_and_are_refused_with_the_other() {
        for (backend, cpus, uplink, expected) in [
            (Auto, None, false, Ok(Auto)),
            (Auto, Some(1), false, Ok(Qemu)),
            (Auto, None, true, Ok(Container)),
            (Auto, Some(1), true, Err("--cpus")),
            (Container, Some(1), false, Err("--cpus")),
            (Qemu, None, true, Err("virtual")),
        ] {
            let mut args = args(1, 0);
            (args.backend, args.size.cpus, args.uplink) = (backend, cpus, uplink);
            let choice = backend_for_flags(&args).map_err(|failure| failure.message);
            let choice = choice
                .as_ref()
                .map_err(|text| text.split(' ').next().unwrap());
            assert_eq!(choice.copied(), expected);
        }
    }
}
