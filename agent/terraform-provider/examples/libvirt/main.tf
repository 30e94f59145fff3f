# NOT RUN: this example has not been run against libvirt, or validated with that provider.
# It creates three control planes and a worker. Change the addresses, and create the secrets as
# docs/terraform/guide.md describes.

terraform {
  required_version = ">= 1.11"
  required_providers {
    machined = { source = "machined.internal/machined/machined" }
    libvirt  = { source = "dmacvicar/libvirt", version = "~> 0.8.3" }
  }
}

variable "image" {
  description = "The path of the release's qcow2 disk"
  type        = string
}

locals {
  gateway    = "192.168.150.1"
  virtual_ip = "192.168.150.10"

  # To replace a dead VM, make sure that it is off, and increase its generation.
  machines = {
    cp1 = { role = "controlplane", address = "192.168.150.11", mac = "52:54:00:00:00:11", generation = 1 }
    cp2 = { role = "controlplane", address = "192.168.150.12", mac = "52:54:00:00:00:12", generation = 1 }
    cp3 = { role = "controlplane", address = "192.168.150.13", mac = "52:54:00:00:00:13", generation = 1 }
    w1  = { role = "worker", address = "192.168.150.21", mac = "52:54:00:00:00:21", generation = 1 }
  }

  network_configs = { for name, machine in local.machines : name => yamlencode({
    version = 1
    config = [
      {
        type        = "physical"
        name        = "eth0"
        mac_address = machine.mac
        subnets     = [{ type = "static", address = "${machine.address}/24", gateway = local.gateway }]
      },
      { type = "nameserver", address = [local.gateway] },
    ]
  }) }

  # A replacement exists beside the old VM for a while, so their names must differ.
  unique_names = { for name, machine in local.machines : name => "home-${name}-${machine.generation}" }
}

provider "machined" {
  secrets_file = "${path.module}/secrets.yaml.age"
}

provider "libvirt" {
  uri = "qemu:///system"
}

resource "libvirt_network" "home" {
  name      = "home"
  mode      = "nat"
  addresses = [cidrsubnet("${local.gateway}/24", 0, 0)]
  autostart = true

  dhcp {
    enabled = false
  }
  dns {
    enabled = true
  }
}

resource "machined_enrolment" "machine" {
  for_each = local.machines
  name     = each.key
  keepers  = { generation = each.value.generation }
}

# This needs mkisofs on the computer that applies. The seed is attached as an IDE drive, which the
# machine type q35 does not support.
resource "libvirt_cloudinit_disk" "seed" {
  for_each       = local.machines
  name           = "${local.unique_names[each.key]}.iso"
  user_data      = machined_enrolment.machine[each.key].user_data
  network_config = local.network_configs[each.key]

  lifecycle {
    # An enrolled machine no longer reads its seed.
    ignore_changes = [network_config]
  }
}

resource "libvirt_volume" "system" {
  for_each = local.machines
  name     = "${local.unique_names[each.key]}.qcow2"
  source   = var.image

  lifecycle {
    # A new image applies only to new VMs.
    ignore_changes = [source]
  }
}

# Changing vcpu, memory, cpu, firmware or disk replaces the VM. To resize a machine, add a machine
# with the new size under a new name, and remove the old machine.
resource "libvirt_domain" "machine" {
  for_each  = local.machines
  name      = local.unique_names[each.key]
  vcpu      = 2
  memory    = 4096
  autostart = true
  cloudinit = libvirt_cloudinit_disk.seed[each.key].id
  # These are Debian's paths of the UEFI firmware without Secure Boot.
  firmware = "/usr/share/OVMF/OVMF_CODE_4M.fd"

  nvram {
    file     = "/var/lib/libvirt/qemu/nvram/${local.unique_names[each.key]}.fd"
    template = "/usr/share/OVMF/OVMF_VARS_4M.fd"
  }
  cpu {
    mode = "host-passthrough"
  }
  disk {
    volume_id = libvirt_volume.system[each.key].id
  }
  network_interface {
    network_id = libvirt_network.home.id
    mac        = each.value.mac
  }
  console {
    type        = "pty"
    target_port = "0"
  }

  lifecycle {
    # Destroys a removed VM only after its node has been drained.
    create_before_destroy = true
  }
}

resource "machined_cluster" "home" {
  base_dir = path.module
  definition = yamlencode({
    apiVersion = "machined/v1"
    kind       = "Cluster"
    name       = "home"
    config     = { cluster = { virtualIP = local.virtual_ip, kubernetesVersion = "v1.37" } }
    machines   = { for name, machine in local.machines : name => { role = machine.role, address = machine.address } }
    # To upgrade the OS, set: release = { version = "1.3.0", file = "PATH" }
  })
  instance_ids = { for name, vm in libvirt_domain.machine : name => vm.id }
}

output "cluster_file" {
  value = machined_cluster.home.definition
}
