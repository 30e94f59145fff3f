// Checks etcd's flags without starting etcd. The module for etcd 3.6 links to this file.

package main

import (
	"flag"
	"fmt"
	"io"
	"strconv"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/tlsutil"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/pkg/v3/flags"
	"go.etcd.io/etcd/server/v3/auth"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
)

// The flags that upstream's main package defines and embed.Config does not. etcd ignores all but the first three, and
// the check does not validate their values.
var mainFlags = []string{
	"initial-cluster-state", "discovery-fallback", "v2-deprecation",
	"cluster-active-size", "cluster-remove-delay", "cluster-sync-interval", "config", "force", "max-result-buffer",
	"max-retry-attempts", "peer-heartbeat-interval", "peer-election-timeout", "retry-interval", "snapshot", "v", "vv",
}

func checkEtcd(arguments []string) error {
	config := embed.NewConfig()
	set := flag.NewFlagSet("etcd", flag.ContinueOnError)
	set.SetOutput(io.Discard)
	config.AddFlags(set)
	for _, name := range mainFlags {
		set.String(name, "", "")
	}
	if err := set.Parse(arguments); err != nil {
		return err
	}
	set.Visit(func(given *flag.Flag) { config.FlagsExplicitlySet[given.Name] = true })
	config.ListenPeerUrls = flags.UniqueURLsFromFlag(set, "listen-peer-urls")
	config.AdvertisePeerUrls = flags.UniqueURLsFromFlag(set, "initial-advertise-peer-urls")
	config.ListenClientUrls = flags.UniqueURLsFromFlag(set, "listen-client-urls")
	config.ListenClientHttpUrls = flags.UniqueURLsFromFlag(set, "listen-client-http-urls")
	config.AdvertiseClientUrls = flags.UniqueURLsFromFlag(set, "advertise-client-urls")
	config.ListenMetricsUrls = flags.UniqueURLsFromFlag(set, "listen-metrics-urls")
	config.DiscoveryCfg.Endpoints = flags.UniqueStringsFromFlag(set, "discovery-endpoints")
	config.CipherSuites = flags.StringsFromFlag(set, "cipher-suites")
	config.LogOutputs = flags.UniqueStringsFromFlag(set, "log-outputs")
	if len(config.LogOutputs) != 1 || config.LogOutputs[0] != embed.DefaultLogOutput {
		// Validate opens the outputs.
		config.LogOutputs, config.EnableLogRotation = []string{embed.StdErrLogOutput}, false
	}
	// Validate panics on an unknown level.
	if _, err := zap.ParseAtomicLevel(config.LogLevel); err != nil {
		return fmt.Errorf("--log-level: %w", err)
	}
	if err := config.Validate(); err != nil {
		return err
	}
	return checkStartup(config)
}

// checkStartup covers the values that embed.StartEtcd refuses only after it has opened its ports.
func checkStartup(config *embed.Config) error {
	if _, err := tlsutil.GetCipherSuites(config.CipherSuites); err != nil {
		return fmt.Errorf("--cipher-suites: %w", err)
	}
	for _, files := range []transport.TLSInfo{config.ClientTLSInfo, config.PeerTLSInfo} {
		if _, err := files.ServerConfig(); err != nil && !files.Empty() {
			return err
		}
	}
	if retention := config.AutoCompactionRetention; retention != "" {
		if count, err := strconv.Atoi(retention); err != nil || count < 0 {
			if _, err := time.ParseDuration(retention); err != nil {
				return fmt.Errorf("--auto-compaction-retention: %w", err)
			}
		}
	}
	ttl := time.Duration(config.AuthTokenTTL) * time.Second
	if _, err := auth.NewTokenProvider(zap.NewNop(), config.AuthToken, nil, ttl); err != nil {
		return fmt.Errorf("--auth-token: %w", err)
	}
	return nil
}
