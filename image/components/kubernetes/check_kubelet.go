// Checks kubelet's flags and config file.

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"

	"golang.org/x/sys/unix"
	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/util/validation/field"
	"k8s.io/apiserver/pkg/util/feature"
	cliflag "k8s.io/component-base/cli/flag"
	logsapi "k8s.io/component-base/logs/api/v1"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/cmd/kubelet/app/options"
	kubeletconfig "k8s.io/kubernetes/pkg/kubelet/apis/config"
	"k8s.io/kubernetes/pkg/kubelet/cm"
	"k8s.io/kubernetes/pkg/kubelet/cm/cpumanager"
	"k8s.io/kubernetes/pkg/kubelet/cm/memorymanager"
	"k8s.io/kubernetes/pkg/kubelet/cm/topologymanager"
	"k8s.io/kubernetes/pkg/kubelet/eviction"
	evictionapi "k8s.io/kubernetes/pkg/kubelet/eviction/api"
	"k8s.io/kubernetes/pkg/kubelet/kubeletconfig/configfiles"
	"k8s.io/kubernetes/pkg/kubelet/logs"
	"k8s.io/kubernetes/pkg/kubelet/sysctl"
	"k8s.io/kubernetes/pkg/util/filesystem"
	"k8s.io/utils/cpuset"
)

const onlineCPUsFile = "/sys/devices/system/cpu/online"

func checkKubelet(flags []string) error {
	server, err := loadKubeletSettings(flags)
	if err != nil {
		return err
	}
	if err := feature.DefaultMutableFeatureGate.SetFromMap(server.FeatureGates); err != nil {
		return fmt.Errorf("featureGates: %w", err)
	}
	if err := logsapi.ValidateAndApplyAsField(&server.Logging, feature.DefaultFeatureGate, field.NewPath("logging")); err != nil {
		return err
	}
	if err := options.ValidateKubeletServer(server); err != nil {
		return err
	}
	return checkKubeletStartup(server)
}

// loadKubeletSettings reads the config file, and applies the flags to the result as kubelet does.
func loadKubeletSettings(flags []string) (*options.KubeletServer, error) {
	parse := func(config *kubeletconfig.KubeletConfiguration) (*options.KubeletFlags, error) {
		parsed, set := options.NewKubeletFlags(), newFlagSet()
		parsed.AddFlags(set)
		options.AddKubeletConfigFlags(set, config)
		options.AddGlobalFlags(set)
		return parsed, set.Parse(flags)
	}
	config, err := options.NewKubeletConfiguration()
	if err != nil {
		return nil, notCheckedError{err}
	}
	parsed, err := parse(config)
	if err != nil {
		return nil, err
	}
	if parsed.KubeletDropinConfigDirectory != "" {
		return nil, notCheckedError{errors.New("the files in --config-dir may override the settings")}
	}
	loader, err := configfiles.NewFsLoader(&filesystem.DefaultFs{}, parsed.KubeletConfigFile)
	if err != nil {
		return nil, err
	}
	if config, err = loader.Load(context.Background()); err != nil {
		return nil, err
	}
	if config.EvictionHard == nil || config.MergeDefaultEvictionSettings {
		config.EvictionHard = merged(eviction.DefaultEvictionHard, config.EvictionHard)
	}
	gatesInFile := config.FeatureGates
	if _, err := parse(config); err != nil {
		return nil, err
	}
	config.FeatureGates = merged(gatesInFile, config.FeatureGates)
	return &options.KubeletServer{KubeletFlags: *parsed, KubeletConfiguration: *config}, nil
}

func merged[V any](defaults, overrides map[string]V) map[string]V {
	all := map[string]V{}
	maps.Copy(all, defaults)
	maps.Copy(all, overrides)
	return all
}

// checkKubeletStartup calls the parsers and constructors that kubelet reaches only after it has connected to containerd.
func checkKubeletStartup(server *options.KubeletServer) error {
	config := &server.KubeletConfiguration
	var errs []error
	note := func(name string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", name, err))
		}
	}
	_, err := cliflag.TLSCipherSuites(config.TLSCipherSuites)
	note("tlsCipherSuites", err)
	_, err = cliflag.TLSVersion(config.TLSMinVersion)
	note("tlsMinVersion", err)
	_, err = cm.ParseQOSReserved(config.QOSReserved)
	note("qosReserved", err)
	_, err = sysctl.NewAllowlist(config.AllowedUnsafeSysctls)
	note("allowedUnsafeSysctls", err)
	_, err = logs.NewContainerLogManager(nil, nil, config.ContainerLogMaxSize, int(config.ContainerLogMaxFiles), 1, config.ContainerLogMonitorInterval)
	note("containerLogMaxSize or containerLogMaxFiles", err)
	if config.CPUManagerPolicy == string(cpumanager.PolicyStatic) {
		_, err = cpumanager.NewStaticPolicyOptions(config.CPUManagerPolicyOptions)
	} else {
		_, err = cpumanager.NewNonePolicy(config.CPUManagerPolicyOptions)
	}
	note("cpuManagerPolicyOptions", err)
	if config.TopologyManagerPolicy != topologymanager.PolicyNone {
		_, err = topologymanager.NewPolicyOptions(klog.Background(), config.TopologyManagerPolicyOptions)
		note("topologyManagerPolicyOptions", err)
	}
	note("reservedSystemCPUs", checkReservedCPUs(config.ReservedSystemCPUs))
	errs = append(errs, checkCPUReservation(config))
	_, err = eviction.ParseThresholdConfig(nil, config.EvictionHard, config.EvictionSoft, config.EvictionSoftGracePeriod, config.EvictionMinimumReclaim)
	note("eviction thresholds", err)
	if hard, err := eviction.ParseThresholdConfig(nil, config.EvictionHard, nil, nil, nil); err == nil {
		if server.ExperimentalNodeAllocatableIgnoreEvictionThreshold {
			hard = nil
		}
		errs = append(errs, checkMemoryReservation(config, hard, memorymanager.NewManager))
	}
	return errors.Join(errs...)
}

func checkReservedCPUs(list string) error {
	reserved, err := cpuset.Parse(list)
	if err != nil {
		return err
	}
	if online, err := readList(onlineCPUsFile); err == nil && !reserved.IsSubsetOf(online) {
		return fmt.Errorf("%s is not a subset of this machine's CPUs, %s", list, online)
	}
	return nil
}

// checkCPUReservation compares the reserved CPU time with the machine's CPUs. reservedSystemCPUs replaces the amounts.
func checkCPUReservation(config *kubeletconfig.KubeletConfiguration) error {
	reserved := totalReserved(config, "cpu")
	online, err := readList(onlineCPUsFile)
	if err == nil && config.ReservedSystemCPUs == "" && reserved.CmpInt64(int64(online.Size())) > 0 {
		return fmt.Errorf("systemReserved and kubeReserved reserve %s CPUs, but this machine has %d", reserved, online.Size())
	}
	return nil
}

func totalReserved(config *kubeletconfig.KubeletConfiguration, name string) *resource.Quantity {
	total := resource.NewQuantity(0, resource.BinarySI)
	for _, amounts := range []map[string]string{config.SystemReserved, config.KubeReserved} {
		if amount, err := resource.ParseQuantity(amounts[name]); err == nil {
			total.Add(amount)
		}
	}
	return total
}

// checkMemoryReservation compares the reserved memory with the machine's memory, and creates the memory manager.
// MachineInfo is a type parameter because its package differs between Kubernetes versions.
func checkMemoryReservation[MachineInfo any](
	config *kubeletconfig.KubeletConfiguration,
	hardThresholds []evictionapi.Threshold,
	newManager func(klog.Logger, string, *MachineInfo, v1.ResourceList, []kubeletconfig.MemoryReservation, string, topologymanager.Store) (memorymanager.Manager, error),
) error {
	var system unix.Sysinfo_t
	if err := unix.Sysinfo(&system); err != nil {
		return notCheckedError{fmt.Errorf("cannot read the size of the memory: %w", err)}
	}
	capacity := resource.NewQuantity(int64(system.Totalram)*int64(system.Unit), resource.BinarySI)
	reserved := totalReserved(config, "memory")
	for _, threshold := range hardThresholds {
		if threshold.Signal == evictionapi.SignalMemoryAvailable {
			reserved.Add(*evictionapi.GetThresholdQuantity(threshold.Value, capacity))
		}
	}
	if reserved.Cmp(*capacity) > 0 {
		return fmt.Errorf("systemReserved, kubeReserved and evictionHard reserve %s of memory, but this machine has %s", reserved, capacity)
	}
	nodes, err := readList("/sys/devices/system/node/online")
	if err != nil {
		nodes = cpuset.New(0) // a kernel without NUMA
	}
	var topology []string
	for _, id := range nodes.List() {
		topology = append(topology, fmt.Sprintf(`{"node_id": %d}`, id))
	}
	info := new(MachineInfo)
	if err := json.Unmarshal([]byte(`{"topology": [`+strings.Join(topology, ",")+`]}`), info); err != nil {
		return notCheckedError{err}
	}
	reservation := v1.ResourceList{v1.ResourceMemory: *reserved}
	if _, err := newManager(klog.Background(), config.MemoryManagerPolicy, info, reservation, config.ReservedMemory, "", nil); err != nil {
		return fmt.Errorf("memoryManagerPolicy and reservedMemory: %w", err)
	}
	return nil
}

// readList reads a list of numbers in the kernel's format, such as 0-3,8.
func readList(path string) (cpuset.CPUSet, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return cpuset.New(), err
	}
	return cpuset.Parse(strings.TrimSpace(string(text)))
}
