package main

import (
	"log"
	"net"
	"os"
	"time"
)

const (
	// After this time CoreDNS starts without the API server. The pod's liveness probe starts after 60 seconds.
	apiServiceTimeout = 30 * time.Second
	dialTimeout       = time.Second
	retryDelay        = 100 * time.Millisecond
)

// waitForAPIService delays the start until the address of the `kubernetes` Service accepts a connection.
//
// On a node that has just started, CoreDNS can run before kube-proxy has written its rules. Connection tracking never
// translates a connection that was opened before the rules existed, so CoreDNS's first requests would hang for
// client-go's 30-second dial timeout. Each attempt here has a new source port, and therefore gets the current rules.
func waitForAPIService() {
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return
	}
	address := net.JoinHostPort(host, port)
	started := time.Now()
	for attempt := 0; ; attempt++ {
		connection, err := net.DialTimeout("tcp", address, dialTimeout)
		if err == nil {
			_ = connection.Close()
			return
		}
		if time.Since(started) >= apiServiceTimeout {
			log.Printf("[WARNING] starting without the Kubernetes API: %v", err)
			return
		}
		if attempt == 0 {
			log.Printf("[INFO] waiting for the Kubernetes API: %v", err)
		}
		time.Sleep(retryDelay)
	}
}
