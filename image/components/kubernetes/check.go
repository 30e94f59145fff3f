// Checks the flags and files of the control plane components and kube-proxy. Each check takes the steps of upstream's
// command up to the point at which the component would start serving.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/spf13/pflag"
	utilerrors "k8s.io/apimachinery/pkg/util/errors"
	"k8s.io/apiserver/pkg/features"
	serveroptions "k8s.io/apiserver/pkg/server/options"
	"k8s.io/apiserver/pkg/util/feature"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	cliflag "k8s.io/component-base/cli/flag"
	"k8s.io/component-base/cli/globalflag"
	"k8s.io/component-base/compatibility"
	componentconfig "k8s.io/component-base/config"
	"k8s.io/component-base/logs"
	logsapi "k8s.io/component-base/logs/api/v1"
	"k8s.io/component-base/version/verflag"
	apiserver "k8s.io/kubernetes/cmd/kube-apiserver/app"
	apiserveroptions "k8s.io/kubernetes/cmd/kube-apiserver/app/options"
	controllermanager "k8s.io/kubernetes/cmd/kube-controller-manager/app"
	controllermanageroptions "k8s.io/kubernetes/cmd/kube-controller-manager/app/options"
	proxy "k8s.io/kubernetes/cmd/kube-proxy/app"
	scheduler "k8s.io/kubernetes/cmd/kube-scheduler/app"
	scheduleroptions "k8s.io/kubernetes/cmd/kube-scheduler/app/options"
)

var checks = map[string]func(flags []string) error{
	"kube-apiserver":          checkAPIServer,
	"kube-controller-manager": checkControllerManager,
	"kube-scheduler":          checkScheduler,
	"kube-proxy":              checkProxy,
	"kubelet":                 checkKubelet,
}

func checkAPIServer(flags []string) error {
	options := apiserveroptions.NewServerRunOptions()
	registry := options.GenericServerRunOptions.ComponentGlobalsRegistry
	if err := parseServerFlags("kube-apiserver", options.Flags(), flags, registry, options.Logs); err != nil {
		return err
	}
	if options.ServiceAccountSigningEndpoint != "" {
		return notCheckedError{errors.New("with --service-account-signing-endpoint, the options depend on the signer's response")}
	}
	completed, err := options.Complete(context.Background())
	if err != nil {
		return err
	}
	if errs := completed.Validate(); len(errs) != 0 {
		return utilerrors.NewAggregate(errs)
	}
	serveNowhere(completed.SecureServing.SecureServingOptions)
	// NewConfig would create the audit log, and with this gate it would wait for etcd.
	completed.Audit.LogOptions.Path = ""
	gates := map[string]bool{string(features.UnknownVersionInteroperabilityProxy): false}
	if err := feature.DefaultMutableFeatureGate.SetFromMap(gates); err != nil {
		return notCheckedError{err}
	}
	// This step reads the authentication, authorization, admission, audit, tracing and egress files.
	_, err = apiserver.NewConfig(completed)
	return err
}

func checkControllerManager(flags []string) error {
	options, err := controllermanageroptions.NewKubeControllerManagerOptions()
	if err != nil {
		return notCheckedError{err}
	}
	known, disabled := controllermanager.KnownControllers(), controllermanager.ControllersDisabledByDefault()
	aliases := controllermanager.ControllerAliases()
	sets := options.Flags(known, disabled, aliases)
	if err := parseServerFlags("kube-controller-manager", sets, flags, options.ComponentGlobalsRegistry, options.Logs); err != nil {
		return err
	}
	serveNowhere(options.SecureServing)
	options.Authentication.SkipInClusterLookup = true
	config, err := options.Config(context.Background(), known, disabled, aliases)
	if err != nil {
		return err
	}
	return checkLeaderElection(config.ComponentConfig.Generic.LeaderElection)
}

func checkScheduler(flags []string) error {
	options := scheduleroptions.NewOptions()
	if err := parseServerFlags("kube-scheduler", *options.Flags, flags, options.ComponentGlobalsRegistry, options.Logs); err != nil {
		return err
	}
	serveNowhere(options.SecureServing)
	options.Authentication.SkipInClusterLookup = true
	options.WriteConfigTo = ""
	// Setup also creates the plugins of every profile, which validate their arguments.
	config, _, err := scheduler.Setup(context.Background(), options)
	if err != nil {
		return err
	}
	return checkLeaderElection(config.ComponentConfig.LeaderElection)
}

// checkLeaderElection validates the durations, which a component otherwise does only after it has started serving.
func checkLeaderElection(config componentconfig.LeaderElectionConfiguration) error {
	if !config.LeaderElect {
		return nil
	}
	_, err := leaderelection.NewLeaderElector(leaderelection.LeaderElectionConfig{
		Lock:          &resourcelock.LeaseLock{LockConfig: resourcelock.ResourceLockConfig{Identity: "check"}},
		LeaseDuration: config.LeaseDuration.Duration,
		RenewDeadline: config.RenewDeadline.Duration,
		RetryPeriod:   config.RetryPeriod.Duration,
		Callbacks:     leaderelection.LeaderCallbacks{OnStartedLeading: func(context.Context) {}, OnStoppedLeading: func() {}},
	})
	if err != nil {
		return fmt.Errorf("leader election: %w", err)
	}
	return nil
}

func checkProxy(flags []string) error {
	options := proxy.NewOptions()
	set := newFlagSet()
	options.AddFlags(set)
	if err := set.Parse(flags); err != nil {
		return err
	}
	if err := options.Complete(set); err != nil {
		return err
	}
	return options.Validate()
}

// parseServerFlags parses the flags of a control plane component, and applies its feature gates and logging options.
func parseServerFlags(name string, sets cliflag.NamedFlagSets, flags []string, registry compatibility.ComponentGlobalsRegistry, logging *logs.Options) error {
	global := sets.FlagSet("global")
	verflag.AddFlags(global)
	globalflag.AddGlobalFlags(global, name, logs.SkipLoggingConfigurationFlags())
	all := newFlagSet()
	for _, set := range sets.FlagSets {
		all.AddFlagSet(set)
	}
	logs.AddFlags(all)
	if err := all.Parse(flags); err != nil {
		return err
	}
	if all.NArg() > 0 {
		return fmt.Errorf("%s takes no arguments, but got %q", name, all.Args())
	}
	if err := registry.Set(); err != nil {
		return err
	}
	return logsapi.ValidateAndApply(logging, registry.FeatureGateFor(compatibility.DefaultKubeComponent))
}

func newFlagSet() *pflag.FlagSet {
	set := pflag.NewFlagSet("", pflag.ContinueOnError)
	set.SetNormalizeFunc(cliflag.WordSepNormalizeFunc)
	set.SetOutput(io.Discard)
	return set
}

// serveNowhere keeps a component from opening its port and from writing a self-signed certificate. The component still
// loads its TLS settings.
func serveNowhere(serving *serveroptions.SecureServingOptions) {
	serving.ServerCert.CertDirectory = ""
	if serving.BindPort > 0 {
		serving.Listener = closedListener{&net.TCPAddr{IP: serving.BindAddress, Port: serving.BindPort}}
	}
}

// closedListener has an address, but no socket.
type closedListener struct{ address *net.TCPAddr }

func (closedListener) Accept() (net.Conn, error) { return nil, net.ErrClosed }
func (closedListener) Close() error              { return nil }
func (listener closedListener) Addr() net.Addr   { return listener.address }
