package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/netpolicy"
)

// connectionFlags ask clusterd why about a connection instead of the state of an object.
type connectionFlags struct{ from, to, port string }

func (f *connectionFlags) addTo(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().StringVar(
		&f.from,
		"from",
		"",
		"explain whether access rules let this client connect: app/web, job/billing/report, an address, outside or nodes",
	)
	cmd.Flags().StringVar(&f.to, "to", "",
		"explain whether access rules allow connections to this destination: as in --from, or a DNS name")
	cmd.Flags().StringVar(&f.port, "port", "",
		"destination port for --from and --to, such as 5432 or 53/udp; for a service, that of its pods")
	cmd.MarkFlagsMutuallyExclusive("from", "to")

	return cmd
}

func (f connectionFlags) explain(ctx context.Context, c *client.Client, ref api.Ref) (string, error) {
	if f.from == "" && f.to == "" {
		return "", errors.New("--port needs --from or --to")
	}

	subject, err := readParty(ctx, c, ref)
	if err != nil {
		return "", err
	}

	peer, port, err := findPeer(ctx, c, cmp.Or(f.from, f.to), ref.Namespace)
	if err == nil && f.port != "" {
		port, err = api.ParsePeerPort(f.port)
	}

	switch {
	case err != nil:
		return "", err
	case f.to != "":
		return netpolicy.Explain(subject, peer, port) + describeForwarding(ctx, c, peer.Workload, port), nil
	case peer.Host != "":
		return "", fmt.Errorf("--from must not be a DNS name, got %q: use the address of the client", f.from)
	}

	return netpolicy.Explain(peer, subject, port) + describeForwarding(ctx, c, subject.Workload, port), nil
}

// describeForwarding returns a note for each service that forwards a port to another port of an
// app, because users confuse the two. A zero port selects all. The notes are left out if the
// objects cannot be read.
func describeForwarding(ctx context.Context, c *client.Client, server api.Ref, port api.PeerPort) (notes string) {
	if server.Kind != api.Apps.Name {
		return ""
	}

	app, appErr := client.Of(c, api.Apps).Get(ctx, server.Namespace, server.Name)
	services, _, err := client.Of(c, api.Services).List(ctx, server.Namespace, nil)
	if appErr != nil || err != nil {
		return ""
	}

	for _, s := range slices.DeleteFunc(services, func(s *api.Service) bool { return s.Spec.App != server.Name }) {
		for _, name := range slices.Sorted(maps.Keys(s.Effective.Ports)) {
			virtual := s.Effective.Ports[name].Port
			target, err := s.Effective.TargetPort(name, app.Effective.AllPorts())
			if err == nil && target != virtual && (port.Number == 0 || int(port.Number) == virtual) {
				notes += fmt.Sprintf(
					"Service %s forwards port %d to port %d of the pods. Use %[3]d in access rules and in --port.\n",
					s.Meta.Name, virtual, target,
				)
			}
		}
	}

	return notes
}

// findPeer returns the peer that a flag names: an entry as in access, which may follow a kind.
func findPeer(
	ctx context.Context, c *client.Client, text, namespace string,
) (party netpolicy.Party, port api.PeerPort, err error) {
	kind := ""
	entry := text
	if word, rest, ok := strings.Cut(text, "/"); ok {
		if k, err := api.Lookup(word); err == nil {
			kind = k.Info().Name
			entry = rest
		}
	}

	p, err := api.ParsePeer(entry, namespace)
	switch {
	case err != nil:
	case p.Type == api.PeerWorkload:
		party, err = readParty(ctx, c, api.Ref{Kind: cmp.Or(kind, api.Apps.Name), Namespace: p.Namespace, Name: p.Name})
		if kind == "" && api.Is(err, api.NotFound) {
			if job, err := readParty(ctx, c, api.Jobs.Ref(p.Namespace, p.Name)); err == nil {
				return job, p.Port, nil
			}
		}
	case p.Network.IsSingleIP():
		party, err = identifyAddress(ctx, c, p.Network.Addr())
	case p.Type == api.PeerOutside || p.Type == api.PeerNodes || p.Type == api.PeerHost:
		party.IsNode = p.Type == api.PeerNodes
		party.Host = p.Name
	default:
		err = fmt.Errorf("%q names many peers: name one app, job or address", text)
	}

	return party, p.Port, err
}

// identifyAddress returns the node, pod or service with an address, as far as the user may read
// them. Other addresses are outside.
func identifyAddress(ctx context.Context, c *client.Client, a netip.Addr) (party netpolicy.Party, err error) {
	services, _, err := client.Of(c, api.Services).List(ctx, "", nil)
	if err != nil && !api.Is(err, api.Denied) {
		return party, err
	}

	for _, s := range services {
		if s.Effective.IP == a.String() || slices.Contains(s.Effective.ExternalAddresses(), a) {
			return readParty(ctx, c, s.Ref())
		}
	}

	nodes, _, err := client.Of(c, api.Nodes).List(ctx, "", nil)
	if err != nil && !api.Is(err, api.Denied) {
		return party, err
	}

	party.Address = a
	for _, n := range nodes {
		party.IsNode = slices.Contains(netpolicy.AddressesOf(n), a)
		if party.IsNode {
			return party, nil
		}

		if subnet, _ := netip.ParsePrefix(n.Effective.Subnet); !subnet.Contains(a) {
			continue
		}

		pods, _, err := client.Of(c, api.Pods).List(ctx, "", client.By("node", n.Meta.Name))
		i := slices.IndexFunc(pods, func(p *api.Pod) bool {
			return p.Status.IP == a.String() && !p.Status.Phase.HasEnded()
		})
		if i >= 0 {
			return readParty(ctx, c, pods[i].Ref())
		}

		return party, cmp.Or(err, fmt.Errorf("no pod has the address %s: name its app or job", a))
	}

	return party, nil
}

// readParty returns the workload of an app, job, pod or service with its rules.
func readParty(ctx context.Context, c *client.Client, ref api.Ref) (party netpolicy.Party, err error) {
	var hostNetwork *bool
	switch ref.Kind {
	case api.Apps.Name:
		var app *api.App
		if app, err = client.Of(c, api.Apps).Get(ctx, ref.Namespace, ref.Name); err == nil {
			party.Own = app.Spec.Access
			hostNetwork = app.Spec.HostNetwork
		}
	case api.Jobs.Name:
		var job *api.Job
		if job, err = client.Of(c, api.Jobs).Get(ctx, ref.Namespace, ref.Name); err == nil {
			party.Own = job.Spec.Access
			hostNetwork = job.Spec.HostNetwork
		}
	case api.Pods.Name:
		pod, err := client.Of(c, api.Pods).Get(ctx, ref.Namespace, ref.Name)
		if err != nil {
			return party, err
		}

		if workload := api.WorkloadOf(pod); workload != ref {
			return readParty(ctx, c, workload)
		}

		hostNetwork = pod.Spec.HostNetwork
	case api.Services.Name:
		service, err := client.Of(c, api.Services).Get(ctx, ref.Namespace, ref.Name)
		if err != nil {
			return party, err
		}

		return readParty(ctx, c, api.Apps.Ref(ref.Namespace, service.Spec.App))
	default:
		return party, fmt.Errorf("%s has no access rules: name an app, job, pod or service", ref)
	}

	party.IsNode = api.Deref(hostNetwork)
	if party.IsNode {
		return party, nil
	}

	party.Workload = ref
	if err == nil {
		var namespace *api.Namespace
		namespace, err = client.Of(c, api.Namespaces).Get(ctx, "", ref.Namespace)
		party.Defaults = api.Deref(namespace).Spec.Access
	}

	party.IsHidden = api.Is(err, api.Denied)
	if party.IsHidden {
		return party, nil
	}

	return party, err
}
