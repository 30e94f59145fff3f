# NOT RUN: this example has not been run against Proxmox, or validated with that provider.
# It creates three control planes and a worker. Change the addresses, and create the secrets as
# docs/terraform/guide.md describes.

terraform {
  required_version = ">= 1.11"
  required_providers {
    machined = { source = "machined.internal/machined/machined" }
    proxmox  = { source = "bpg/proxmox", version = "~> 0.86.0" }
  }
}

variable "image" {
  description = "The release's qcow2 disk in a Proxmox storage, such as local:import/machined-1.2.0-x86_64.qcow2"
  type        = string
}

locals {
  gateway    = "192.0.2.1"
  virtual_ip = "192.0.2.10"

  # To replace a dead VM, make sure that it is off, and increase its generation.
  machines = {
    cp1 = { role = "controlplane", address = "192.0.2.11", mac = "52:54:00:00:00:11", generation = 1 }
    cp2 = { role = "controlplane", address = "192.0.2.12", mac = "52:54:00:00:00:12", generation = 1 }
    cp3 = { role = "controlplane", address = "192.0.2.13", mac = "52:54:00:00:00:13", generation = 1 }
    w1  = { role = "worker", address = "192.0.2.21", mac = "52:54:00:00:00:21", generation = 1 }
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

# Set PROXMOX_VE_ENDPOINT and PROXMOX_VE_API_TOKEN.
provider "proxmox" {}

variable "node" {
  description = "The Proxmox node that runs the VMs"
  type        = string
  default     = "pve"
}

resource "machined_enrolment" "machine" {
  for_each       = local.machines
  name           = each.key
  keepers        = { generation = each.value.generation }
  seed_path      = "${path.module}/seeds/${local.unique_names[each.key]}.iso"
  network_config = local.network_configs[each.key]
}

# A refresh opens the local file and can fail if it is missing, even with ignore_changes. Keep the
# seeds directory between runs, but outside Git, because each seed contains a private key.
resource "proxmox_virtual_environment_file" "seed" {
  for_each     = local.machines
  node_name    = var.node
  datastore_id = "local"
  content_type = "iso"

  source_file {
    path = machined_enrolment.machine[each.key].seed_path
  }

  lifecycle {
    # A copied seed has a new modification time, which must not cause another upload.
    ignore_changes       = [source_file]
    replace_triggered_by = [machined_enrolment.machine[each.key].id]
  }
}

resource "proxmox_virtual_environment_vm" "machine" {
  for_each        = local.machines
  name            = local.unique_names[each.key]
  node_name       = var.node
  machine         = "q35"
  bios            = "ovmf"
  boot_order      = ["scsi0"]
  stop_on_destroy = true
  # Otherwise a hardware change reboots all VMs at once, without a drain.
  reboot_after_update = false

  agent {
    enabled = true
  }
  cpu {
    type  = "host"
    cores = 2
  }
  memory {
    dedicated = 4096
  }
  efi_disk {
    datastore_id      = "local-lvm"
    type              = "4m"
    pre_enrolled_keys = false
  }
  disk {
    datastore_id = "local-lvm"
    interface    = "scsi0"
    import_from  = var.image
    size         = 32
    discard      = "on"
  }
  cdrom {
    interface = "scsi1"
    file_id   = proxmox_virtual_environment_file.seed[each.key].id
  }
  network_device {
    bridge      = "vmbr0"
    mac_address = each.value.mac
  }
  serial_device {}

  lifecycle {
    # Destroys a removed VM only after its node has been drained.
    create_before_destroy = true
    # A new image applies only to new VMs.
    ignore_changes       = [disk[0].import_from]
    replace_triggered_by = [machined_enrolment.machine[each.key].id]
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
  # Proxmox reuses the IDs of deleted VMs, so the name with its generation is included.
  instance_ids = { for name, vm in proxmox_virtual_environment_vm.machine : name => "${vm.id}/${vm.name}" }
}

output "cluster_file" {
  value = machined_cluster.home.definition
}
