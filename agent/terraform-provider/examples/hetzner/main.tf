# NOT RUN: this example has not been run against Hetzner Cloud, or validated with that provider.
# It creates three control planes, a worker and a public load balancer. Import the image as
# docs/clouds/hetzner.md describes, and create the secrets as docs/terraform/guide.md describes.

terraform {
  required_version = ">= 1.11"
  required_providers {
    machined = { source = "machined.internal/machined/machined" }
    hcloud   = { source = "hetznercloud/hcloud", version = "~> 1.68" }
  }
}

variable "image" {
  description = "The ID of the snapshot with the release's disk"
  type        = string
}

variable "server_type" {
  description = "An x86-64 server type that boots with UEFI"
  type        = string
  default     = "ccx13"
}

variable "admin_subnets" {
  description = "The subnets that may reach the machine API. They must include the computer that applies."
  type        = list(string)
}

locals {
  network = "10.0.0.0/16"

  # To replace a machine, add one with a new name and address, and delete the old entry.
  machines = {
    cp1 = { role = "controlplane", node_ip = "10.0.0.11" }
    cp2 = { role = "controlplane", node_ip = "10.0.0.12" }
    cp3 = { role = "controlplane", node_ip = "10.0.0.13" }
    w1  = { role = "worker", node_ip = "10.0.0.21" }
  }
}

provider "machined" {
  secrets_file = "${path.module}/secrets.yaml.age"
}

resource "machined_enrolment" "machine" {
  for_each = local.machines
  name     = each.key
}

# Set HCLOUD_TOKEN.
provider "hcloud" {}

resource "hcloud_network" "shop" {
  name     = "shop"
  ip_range = local.network
}

resource "hcloud_network_subnet" "shop" {
  network_id   = hcloud_network.shop.id
  type         = "cloud"
  network_zone = "eu-central"
  ip_range     = "10.0.0.0/24"
}

# Hetzner's firewalls do not filter the private network.
resource "hcloud_firewall" "shop" {
  name = "shop"

  rule {
    direction  = "in"
    protocol   = "tcp"
    port       = "50000"
    source_ips = var.admin_subnets
  }
}

resource "hcloud_server" "machine" {
  for_each     = local.machines
  name         = each.key
  server_type  = var.server_type
  location     = "fsn1"
  image        = var.image
  user_data    = machined_enrolment.machine[each.key].user_data
  firewall_ids = [hcloud_firewall.shop.id]
  labels       = { cluster = "shop", role = each.value.role }

  network {
    subnet_id = hcloud_network_subnet.shop.id
    ip        = each.value.node_ip
    # Without this, every apply detaches and reattaches the network.
    alias_ips = []
  }

  lifecycle {
    # Destroys a removed server only after its node has been drained.
    create_before_destroy = true
    # These apply only to new servers. A new type would stop all servers at once, without a drain.
    ignore_changes = [image, server_type, user_data]
  }
}

resource "hcloud_load_balancer" "api" {
  name               = "shop"
  load_balancer_type = "lb11"
  location           = "fsn1"
}

resource "hcloud_load_balancer_network" "api" {
  load_balancer_id = hcloud_load_balancer.api.id
  subnet_id        = hcloud_network_subnet.shop.id
  ip               = "10.0.0.10"
}

resource "hcloud_load_balancer_target" "api" {
  load_balancer_id = hcloud_load_balancer_network.api.load_balancer_id
  type             = "label_selector"
  label_selector   = "cluster=shop,role=controlplane"
  use_private_ip   = true
}

resource "hcloud_load_balancer_service" "api" {
  load_balancer_id = hcloud_load_balancer.api.id
  protocol         = "tcp"
  listen_port      = 6443
  destination_port = 6443

  health_check {
    protocol = "http"
    port     = 6443
    interval = 5
    timeout  = 3
    retries  = 2

    http {
      path         = "/readyz"
      tls          = true
      status_codes = ["200"]
    }
  }
}

resource "machined_cluster" "shop" {
  base_dir = path.module
  definition = yamlencode({
    apiVersion = "machined/v1"
    kind       = "Cluster"
    name       = "shop"
    config = {
      machine = { nodeAddress = { subnets = [local.network] } }
      cluster = {
        controlPlaneEndpoint = hcloud_load_balancer.api.ipv4
        kubernetesVersion    = "v1.37"
        networkAddon         = { type = "bridge", tunnel = "wireguard" }
        nodeLoadBalancer     = true
      }
    }
    machines = { for name, machine in local.machines : name => {
      role    = machine.role
      address = hcloud_server.machine[name].ipv4_address
      nodeIP  = machine.node_ip
    } }
  })
  instance_ids = { for name, vm in hcloud_server.machine : name => vm.id }

  depends_on = [hcloud_load_balancer_service.api, hcloud_load_balancer_target.api]
}

output "cluster_file" {
  value = machined_cluster.shop.definition
}
