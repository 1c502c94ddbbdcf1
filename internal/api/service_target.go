package api

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// A service stands for one of three things: an app, several apps, or a host outside the cluster. The last two have no
// ports, so they exist only in DNS. No proxy and no edge forwards anything for them, and a pod connects to their
// addresses itself, under its own access rules.

// MaxServiceTargets is the maximum number of entries in apps or resolves_to of a service.
const MaxServiceTargets = 100

// ListApps returns the apps of the service. It has none if it stands for a host outside the cluster.
func (s ServiceSpec) ListApps() []string {
	if s.App != "" {
		return []string{s.App}
	}

	return s.Apps
}

// IsOutside reports whether the service stands for a host outside the cluster.
func (s ServiceSpec) IsOutside() bool { return len(s.ResolvesTo) > 0 }

// OutsideAddresses returns the IP addresses in ResolvesTo.
func (s ServiceSpec) OutsideAddresses() []netip.Addr { return parseAddresses(s.ResolvesTo...) }

// OutsideHost returns the DNS name in ResolvesTo, in lower case and without a final dot, or "".
func (s ServiceSpec) OutsideHost() string {
	if !s.IsOutside() || len(s.OutsideAddresses()) > 0 {
		return ""
	}

	return normalizeOutsideHost(s.ResolvesTo[0])
}

// normalizeOutsideHost lets users pass on the outputs of other providers, some of which end with a dot.
func normalizeOutsideHost(host string) string { return strings.ToLower(strings.TrimSuffix(host, ".")) }

// DescribeTarget returns what the service stands for, such as "app web", "apps a, b" or "db.example.com".
func (s ServiceSpec) DescribeTarget() string {
	switch apps := s.ListApps(); len(apps) {
	case 0:
		return strings.Join(s.ResolvesTo, ", ")
	case 1:
		return "app " + apps[0]
	default:
		return "apps " + strings.Join(apps, ", ")
	}
}

// EndpointOwners returns an index of endpoint slices, and the values in it that select those with the pods of the
// service. A service with apps has no pods in its own slices, and uses those of the apps.
func (s *Service) EndpointOwners() (index string, names []string) {
	if len(s.Spec.Apps) > 0 {
		return "app", s.Spec.Apps
	}

	return "service", []string{s.Meta.Name}
}

// validateTarget returns the violations of app, apps and resolves_to, and of the settings that depend on them.
func (s ServiceSpec) validateTarget() error {
	var errs Errors

	switch hasApps := len(s.Apps) > 0; {
	case s.App != "" && hasApps:
		errs.Addf("apps", "cannot be combined with app: remove one of them")
	case s.IsOutside() && len(s.ListApps()) > 0:
		errs.Addf("resolves_to", "cannot be combined with app or apps: remove one of them")
	case s.IsOutside():
		errs.Add("resolves_to", checkTargets(s.ResolvesTo, s.checkOutsideEntry))
	case hasApps:
		errs.Add("apps", checkTargets(s.Apps, CheckName))
	default:
		errs.Add("app", CheckName(s.App))
	}

	reject := func(isConflict bool, field, message string) {
		if isConflict {
			errs.Addf(field, "%s", message)
		}
	}

	reject(len(s.Apps) > 0 && !s.IsHeadless(), "apps",
		"cannot be combined with ports or all_ports, because a virtual IP leads to one app: remove them, or use app")
	reject(s.IsOutside() && !s.IsHeadless(), "resolves_to",
		"cannot be combined with ports or all_ports: remove them, because clients connect to the host itself")
	reject(s.IsOutside() && Deref(s.IPv6), "ipv6", "has no effect with resolves_to: remove it")
	reject(s.App == "" && s.SelectsRole(), "pods", "requires app, because each app has its own primary")

	if Deref(s.PublishNotReady) {
		reject(s.IsOutside(), "publish_not_ready", "has no effect with resolves_to: remove it")
		reject(!s.IsHeadless(), "publish_not_ready", "requires a service without ports and all_ports")
		reject(s.SelectsRole(), "publish_not_ready", "cannot be combined with pods = "+s.Pods)
	}

	return errs.Err()
}

// checkTargets returns the violations below the field apps or resolves_to.
func checkTargets(targets []string, check func(string) error) error {
	if len(targets) > MaxServiceTargets {
		return fmt.Errorf("must have at most %d entries, got %d", MaxServiceTargets, len(targets))
	}

	var errs Errors

	for i, target := range targets {
		errs.Add(index("", i), check(target))

		if slices.Contains(targets[:i], target) {
			errs.Addf(index("", i), "%q is listed twice: remove one of them", target)
		}
	}

	return errs.Err()
}

func (s ServiceSpec) checkOutsideEntry(entry string) error {
	// A name with a CNAME record can have no other records (RFC 1034, section 3.6.2).
	if _, err := netip.ParseAddr(entry); err != nil && len(s.ResolvesTo) > 1 {
		return fmt.Errorf("%q is not an IP address: use either one DNS name, or IP addresses", entry)
	}

	return CheckOutsideHost(entry)
}

// CheckOutsideHost requires a unicast IP address, or the full DNS name of a host outside the cluster.
func CheckOutsideHost(entry string) error {
	if address, err := netip.ParseAddr(entry); err == nil {
		if !isUnicast(address) {
			return fmt.Errorf("%q is not the address of another host: use a public or private unicast address", entry)
		}

		return nil
	}

	switch host := normalizeOutsideHost(entry); {
	case !isHostName(host) || !strings.Contains(host, "."):
		return fmt.Errorf("%q is not a host: use a full DNS name such as db.example.com, or an IP address, "+
			"without a port", entry)
	// Nodes ask only upstream servers for this name, so services cannot form a loop of CNAME records.
	case MatchesHost("*."+ClusterDomain, "."+host) || strings.HasSuffix(host, ".svc"):
		return fmt.Errorf("%q is a name inside the cluster: let clients use it, or add aliases to that service", entry)
	}

	return nil
}

// errOutsideTarget is why a route cannot use a service with resolves_to. The edge runs on the node's network, where
// the access rules of the route's team do not apply.
var errOutsideTarget = errors.New("stands for a host outside the cluster, which routes cannot reach through a " +
	"service: use the service of an app, or set url in the rule")
