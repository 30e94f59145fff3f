"""Reads a mock with cloud-init's functions, and prints the result as JSON.

Usage: cloud_init.py PLATFORM URL, or cloud_init.py config-drive DIRECTORY.
Environment: ALLOWED_URL is the only server that may be contacted, and GUEST_MAC identifies the NIC.

cloud-init's data sources try the vendors' real addresses, so only its low-level readers are called. Some readers do
so too: read a function, and everything that it calls, before you use it here.
"""

import base64
import json
import os
import sys
import time
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlsplit

from cloudinit import url_helper, util, version
from cloudinit.net import network_state
from cloudinit.sources import DataSourceAzure, DataSourceGCE
from cloudinit.sources.azure import imds
from cloudinit.sources.helpers import azure, ec2, hetzner, openstack

REVIEWED_VERSION = "25.1.4"
TIMEOUT = 30

Result = dict[str, Any]


def allow_only(url: str) -> None:
    """Exits before any connection or lookup that is not for the mock, and before any new process."""
    mock = (urlsplit(url).hostname, urlsplit(url).port)

    def audit(event: str, args: tuple[Any, ...]) -> None:
        if event == "socket.connect":
            allowed = args[1] == mock
        elif event == "socket.getaddrinfo":
            allowed = args[0] == mock[0]
        else:
            guarded = ("socket.send", "socket.gethostby", "socket.getnameinfo", "subprocess.", "os.system", "os.exec")
            allowed = not event.startswith(guarded)
        if not allowed:
            print(f"guard: refused {event} {args}", file=sys.stderr, flush=True)
            os._exit(3)  # cloud-init would catch an exception and continue.

    sys.addaudithook(audit)


def subnets(config: Result) -> list[str]:
    interfaces = network_state.parse_net_config_data(config, skip_broken=False).iter_interfaces()
    (nic,) = (nic for nic in interfaces if nic["mac_address"] == os.environ["GUEST_MAC"])
    return [f"{net['address']}/{net['prefix']}" if "address" in net else net["type"] for net in nic["subnets"]]


def read_hetzner(url: str) -> Result:
    metadata = hetzner.read_metadata(f"{url}/hetzner/v1/metadata", timeout=TIMEOUT, retries=0)
    return {
        "id": metadata["instance-id"],
        "hostname": metadata["hostname"],
        "zone": metadata["availability-zone"],
        "subnets": subnets(metadata["network-config"]),
        "user_data": hetzner.read_userdata(f"{url}/hetzner/v1/userdata", timeout=TIMEOUT, retries=0).decode(),
    }


def read_aws(url: str) -> Result:
    lifetime = {"X-aws-ec2-metadata-token-ttl-seconds": "600"}
    token = url_helper.readurl(f"{url}/latest/api/token", request_method="PUT", headers=lifetime, timeout=TIMEOUT)
    options = {"timeout": TIMEOUT, "retries": 0, "headers_cb": lambda _: {"X-aws-ec2-metadata-token": str(token)}}
    metadata = ec2.get_instance_metadata(metadata_address=url, **options)
    return {
        "id": metadata["instance-id"],
        "zone": metadata["placement"]["availability-zone"],
        "user_data": ec2.get_instance_userdata(metadata_address=url, **options).decode(),
    }


class MockMetadataReader(openstack.MetadataReader):
    def _read_ec2_metadata(self) -> Result:
        """Replaces a method that ignores the reader's URL and uses the real metadata address."""
        return ec2.get_instance_metadata(metadata_address=self.base_path, timeout=TIMEOUT, retries=0)


def read_openstack(reader: openstack.BaseReader) -> Result:
    data = reader.read_v2()
    return {
        "id": data["metadata"]["instance-id"],
        "hostname": data["metadata"]["local-hostname"],
        "zone": data["metadata"]["availability_zone"],
        "subnets": subnets(openstack.convert_net_json(data["networkdata"], {os.environ["GUEST_MAC"]: "eth0"})),
        "user_data": data["userdata"].decode(),
    }


def read_gcp(url: str) -> Result:
    # The original functions look up three fixed DNS names, and read the host's DMI data.
    util.is_resolvable_url = lambda _: True
    DataSourceGCE.platform_reports_gce = lambda: True
    data = DataSourceGCE.read_md(f"{url}/computeMetadata/v1/", SimpleNamespace(num_retries=0, sec_between_retries=0))
    return {
        "id": data["meta-data"]["instance-id"],
        "zone": data["meta-data"]["availability-zone"],
        "user_data": data["user-data"].decode(),
    }


def read_azure(url: str) -> Result:
    # The reader has no parameter for the address.
    imds.IMDS_URL = f"{url}/metadata"
    metadata = imds.fetch_metadata_with_api_fallback(retry_deadline=time.monotonic())
    azure.WALinuxAgentShim(endpoint=urlsplit(url).netloc).register_with_azure_and_fetch_data(distro=None)
    return {
        "hostname": DataSourceAzure._hostname_from_imds(metadata),
        "user_data": base64.b64decode(DataSourceAzure._userdata_from_imds(metadata)).decode(),
    }


READERS = {
    "hetzner": read_hetzner,
    "aws": read_aws,
    "openstack": lambda url: read_openstack(MockMetadataReader(url, timeout=TIMEOUT, retries=0)),
    "config-drive": lambda path: read_openstack(openstack.ConfigDriveReader(path)),
    "gcp": read_gcp,
    "azure": read_azure,
}

if __name__ == "__main__":
    allow_only(os.environ["ALLOWED_URL"])
    if version.__VERSION__ != REVIEWED_VERSION:
        sys.exit(f"check cloud-init {version.__VERSION__}'s readers for default addresses, then set REVIEWED_VERSION")
    print(json.dumps(READERS[sys.argv[1]](sys.argv[2])))
