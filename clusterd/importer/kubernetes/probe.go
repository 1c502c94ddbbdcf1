package kubernetes

import (
	"cmp"
	"reflect"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// probe is a probe of Kubernetes. Its times are in seconds.
type probe struct {
	method    api.Check // without times
	delay     int
	period    int
	timeout   int
	threshold int
}

// Defaults of probes in Kubernetes. Only the period differs from that of a check.
const (
	defaultPeriod    = 10
	defaultTimeout   = 1
	defaultThreshold = 3
)

func (c *converter) convertProbes(w *workload, n *node, container *api.Container, r role) *api.Health {
	start := c.readProbe(w, n, "startupProbe", container)
	ready := c.readProbe(w, n, "readinessProbe", container)
	live := c.readProbe(w, n, "livenessProbe", container)

	// The start check of a sidecar holds the main container back. Kubernetes starts ordinary containers together, so
	// this probe may pass only once the main container runs. Its two effects move to the other checks.
	if start != nil && r == rolePeer {
		if live != nil {
			live.delay = min(max(live.delay, start.delay+start.threshold*start.period), day)
		}

		if ready == nil {
			ready = start
		}

		c.result.Report(n.Get("startupProbe").Position, "only delays liveness, and is the check for readiness if "+
			"there is no other: if the main container must wait for it, set health.start of the sidecar")

		start = nil
	}

	health := api.Health{Ready: ready.toCheck(), Live: live.toCheck()}

	if ready.canReplace(live) {
		health = toHealth(*health.Ready)

		c.result.Report(n.Get("livenessProbe").Position, "the check for readiness also restarts the container, "+
			"after three times as many failures: set health.live to restart it earlier")
	}

	// A request does no harm before its time, so only its failures must not count yet.
	if live != nil && !live.isDelayedCommand() {
		health.GracePeriod = formatSeconds(live.delay)

		if health.Live != nil {
			health.Live.Delay = ""
		}
	}

	if start != nil {
		health.Start = start.toCheck()

		// toCheck omits a threshold of 3, but the default of a start check is 30.
		health.Start.Threshold = &start.threshold
	}

	return omitZero(health)
}

// canReplace reports whether a readiness probe can be the only check, without an earlier restart than live causes.
func (p *probe) canReplace(live *probe) bool {
	if p == nil || live == nil || !reflect.DeepEqual(p.method, live.method) {
		return false
	}

	if p.delay > 0 || live.isDelayedCommand() {
		return false // a single check has no delay
	}

	// A single check restarts the container after three times its threshold.
	return p.timeout >= live.timeout && 3*p.threshold*p.period >= live.threshold*live.period
}

// isDelayedCommand reports whether the probe is a command that must not run early. The container's start script can
// see it: that of Bitnami's etcd takes etcdctl for the server that it wants to stop.
func (p *probe) isDelayedCommand() bool { return len(p.method.Exec) > 0 && p.delay > 0 }

func (p *probe) toCheck() *api.Check {
	if p == nil {
		return nil
	}

	check := api.Clone(p.method)
	check.Delay = formatSeconds(p.delay)
	check.Interval = formatSeconds(p.period)

	if p.timeout != defaultTimeout {
		check.Timeout = formatSeconds(p.timeout)
	}

	if p.threshold != defaultThreshold {
		check.Threshold = new(p.threshold)
	}

	return &check
}

func toHealth(check api.Check) api.Health {
	return api.Health{
		HTTP:        check.HTTP,
		HTTPS:       check.HTTPS,
		Headers:     check.Headers,
		TCP:         check.TCP,
		Exec:        check.Exec,
		GRPC:        check.GRPC,
		GRPCService: check.GRPCService,
		Port:        check.Port,
		Interval:    check.Interval,
		Timeout:     check.Timeout,
		Threshold:   check.Threshold,
	}
}

// readProbe returns nil if the probe is not set or is left out.
func (c *converter) readProbe(w *workload, parent *node, key string, container *api.Container) *probe {
	n := parent.Get(key)
	if len(n.Entries()) == 0 {
		return nil
	}

	// The numbers are the fallback, the minimum and the maximum. In Kubernetes, an explicit 0 also means the default.
	p := &probe{
		delay:     readBounded(n.Get("initialDelaySeconds"), 0, 0, day),
		period:    cmp.Or(readBounded(n.Get("periodSeconds"), 0, 0, hour), defaultPeriod),
		timeout:   cmp.Or(readBounded(n.Get("timeoutSeconds"), 0, 0, hour), defaultTimeout),
		threshold: cmp.Or(readCount(n.Get("failureThreshold"), 0), defaultThreshold),
	}

	c.result.Locate(w.ref, "health", n.Position)

	var port *node

	switch {
	case n.Get("exec").IsSet():
		p.method.Exec = convertProbeCommand(require(n, "exec", "command"), container)
		return p
	case n.Get("httpGet").IsSet():
		p.method = convertRequest(n.Get("httpGet"))
		port = require(n, "httpGet", "port")
	case n.Get("tcpSocket").IsSet():
		p.method.TCP = new(true)
		port = require(n, "tcpSocket", "port")
	case n.Get("grpc").IsSet():
		p.method.GRPC = new(true)
		p.method.GRPCService = n.Get("grpc", "service").Text()
		port = require(n, "grpc", "port")
	default:
		n.Fail("must have exec, httpGet, tcpSocket or grpc")
	}

	number := findProbePort(w, parent, port)
	if number == 0 {
		port.Fail("is not a port of the container: use a number, or a name in ports")
		return nil
	}

	// The port is omitted if a check without one would choose the same.
	if implied, err := p.method.PortOf(container.Ports); err != nil || implied != number {
		p.method.Port = formatPort(container.Ports, number)
	}

	return p
}

// findProbePort is like findPort, but prefers the ports of the container. Others in the pod can have the same names.
func findProbePort(w *workload, container, port *node) int {
	for _, item := range container.Get("ports").Items() {
		if name := item.Get("name").Text(); name != "" && name == port.Text() {
			return item.Get("containerPort").Int()
		}
	}

	return w.findPort(port)
}

func convertRequest(request *node) api.Check {
	check := api.Check{HTTP: "/" + strings.TrimPrefix(request.Get("path").Text(), "/")}

	if readChoice(request.Get("scheme"), "HTTP", "HTTPS") == "HTTPS" {
		check.HTTPS = new(true)
	}

	for _, header := range request.Get("httpHeaders").Items() {
		importer.Put(&check.Headers, require(header, "name").Text(), header.Get("value").Text())
	}

	return check
}
