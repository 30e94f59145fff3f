//! The `gen seed` command, which writes a NoCloud seed with a machine's enrolment bundle and its
//! network settings. The seed holds no config and no CA key.

mod iso;

use std::path::{Path, PathBuf};

use machine_config::{ClusterSecrets, NetworkSettings, SeedNetwork, network_config_v1};
use zeroize::Zeroizing;

use crate::args::GenSeedArgs;
use crate::client::identity;
use crate::cluster_file::source::ClusterFileArgs;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};
use crate::output::{self, OutputFormat};
use crate::secrets_file::SecretsFile;

/// The volume label by which a machine recognizes a NoCloud seed.
const SEED_LABEL: &str = "CIDATA";

pub(super) fn run(args: &GenSeedArgs) -> Result<(), Failure> {
    let name = args.name.as_str();
    let (secrets, network) = read_secrets_and_network(args)?;
    let bundle = identity::issue_enrolment_bundle(&secrets, name, &[], args.ttl)?;
    let meta_data = format!("instance-id: {name}\n");
    let (network_config, left_out) = match (&args.network_config, &network) {
        (Some(path), _) => (Some(read_network_config(path)?), 0),
        (None, Some(network)) => {
            let (value, left_out) = network_config_v1(network);
            let text = value.map(|value| output::to_json_or_yaml(&value, OutputFormat::Yaml));
            (text.transpose()?.map(String::into_bytes), left_out)
        }
        (None, None) => (None, 0),
    };
    let mut contents = vec![
        ("meta-data", meta_data.as_bytes()),
        ("user-data", bundle.expose().as_bytes()),
    ];
    contents.extend(
        network_config
            .as_ref()
            .map(|bytes| ("network-config", bytes.as_slice())),
    );
    let image = Zeroizing::new(iso::build_image(SEED_LABEL, contents));
    let path = args.output.clone();
    let path = path.unwrap_or_else(|| PathBuf::from(format!("{name}-seed.iso")));
    files::write_if_absent_or_forced(&path, &image, FilePermissions::Owner, args.force)?;
    if left_out > 0 {
        crate::tell!(
            "warning: the seed leaves out {}: it can hold only physical NICs that are selected by MAC address or exact name",
            output::pluralize(left_out, "interface")
        );
    }
    let addresses = match network_config {
        Some(_) if args.network_config.is_some() => "the given network-config",
        Some(_) => "the config's network settings",
        None => "no network settings, so the machine uses DHCP until it has its config",
    };
    crate::tell!(
        "wrote {}, with an enrolment bundle for {name} and {addresses}",
        path.display()
    );
    Ok(())
}

/// Returns the secrets and, if there is a cluster file, the machine's network settings.
fn read_secrets_and_network(
    args: &GenSeedArgs,
) -> Result<(ClusterSecrets, Option<NetworkSettings>), Failure> {
    let source = &args.source;
    let lacks_default_file = source.file == Path::new(ClusterFileArgs::DEFAULT_FILE)
        && source.file.symlink_metadata().is_err();
    if let Some(path) = &source.secrets
        && (args.no_cluster_file || lacks_default_file)
    {
        super::check_machine_name(&args.name)?;
        return Ok((SecretsFile::read(path, &source.keys())?.secrets, None));
    }
    let cluster = source.read()?;
    let (_, rendered) = cluster.present_machine(&args.name)?;
    let network = rendered.config.network().clone();
    Ok((cluster.secrets, Some(network)))
}

/// Reads a `network-config` file, and validates it with the parser that the machine uses.
fn read_network_config(path: &Path) -> Result<Vec<u8>, Failure> {
    let bytes = files::read_up_to_config_limit(path)?;
    let warnings = SeedNetwork::validate(&bytes).map_err(|problems| {
        Failure::refused(format!(
            "{} is not a valid network-config: {problems}",
            path.display()
        ))
    })?;
    for warning in warnings {
        crate::tell!("warning: {}:{warning}", path.display());
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(network: &str) -> NetworkSettings {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: worker, hostname: w1, network: {network}}}\n\
             cluster: {{name: a, id: '01234567', controlPlaneEndpoint: api.example, kubernetesVersion: v1.37}}"
        );
        let bundle = machine_config::parse_and_validate(text.as_bytes()).unwrap();
        bundle.config.network().clone()
    }

    #[test]
    fn machine_reads_the_same_network_from_the_seed_as_from_its_config() {
        let network = settings(
            "{nameservers: [192.0.2.53], searchDomains: [a.example], interfaces: [\
             {hardwareAddress: '52:54:00:12:34:56', mtu: 1400, addresses: [192.0.2.21/24, '2001:db8::21/64'], \
              routes: [{to: 0.0.0.0/0, via: 192.0.2.1, metric: 5}]}, {name: eth1, dhcp: true, dhcpOptions: {routeMetric: 200}}]}",
        );
        let (Some(value), 0) = network_config_v1(&network) else {
            panic!("both NICs are physical");
        };
        let text = output::to_json_or_yaml(&value, OutputFormat::Yaml).unwrap();
        let read = machine_config::parse_cloud_init_network_config(text.as_bytes()).unwrap();
        let expected = NetworkSettings {
            keeps_dhcp_dns: true,
            ..network
        };
        assert_eq!(read, expected, "{text}");
        SeedNetwork::validate(text.as_bytes()).unwrap();
    }

    #[test]
    fn interfaces_that_a_seed_cannot_select_are_counted() {
        let network = settings("{interfaces: [{name: 'en*', dhcp: true}]}");
        assert_eq!(network_config_v1(&network), (None, 1));
        assert_eq!(network_config_v1(&settings("{}")), (None, 0));
    }
}
