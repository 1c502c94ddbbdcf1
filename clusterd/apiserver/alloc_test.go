package apiserver

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// allocationKeys returns the keys of all allocated addresses, ports and subnets.
func allocationKeys(s *Server) (keys []string) {
	s.cache.Current().Each(state.AllocPrefix, "", func(o *state.Object) bool {
		keys = append(keys, strings.TrimPrefix(o.Key, state.AllocPrefix))
		return true
	})

	return keys
}

func TestServiceAddresses(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()

		services := client.Of(c, api.Services)
		web := must(services.Create(ctx, newService("web", 30080)))(t)
		ip, err := netip.ParseAddr(web.Effective.IP)
		if err != nil || !s.admission.Networks.Services.Contains(ip) || web.Spec.IP != "" {
			t.Fatalf("effective address is %q, want one of the service range; address in the spec is %q, want none",
				web.Effective.IP, web.Spec.IP)
		}

		// The conflict error has the field, and the service that uses the port.
		_, err = services.Create(ctx, newService("other", 30080))
		e, ok := errors.AsType[*api.Error](err)
		if !ok || e.Code != api.Conflict || e.Fields[0].Path != "spec.ports.http.node_port" ||
			!strings.Contains(e.Message, "node port 30080/tcp is used by service/default/web") {
			t.Errorf("got %v, want a conflict at the node port that names service web", err)
		}

		// The same port number is free for another protocol.
		udp := newService("dns", 30080)
		udp.Spec.Ports = map[string]api.ServicePort{
			"http": {Port: 53, Protocol: "udp", NodePort: udp.Spec.Ports["http"].NodePort},
		}
		must(services.Create(ctx, udp))(t)
		// A change of the node port keeps the address.
		moved := must(services.Put(ctx, newService("web", 30081)))(t)
		if moved.Effective.IP != web.Effective.IP {
			t.Errorf("the address changed from %s to %s", web.Effective.IP, moved.Effective.IP)
		}

		must(services.Create(ctx, newService("other", 30080)))(t)
		fixed := newService("fixed", 0)
		fixed.Spec.IP = "10.96.0.5"
		must(services.Create(ctx, fixed))(t)
		fixed.Meta.Name = "fixed2"
		_, err = services.Create(ctx, fixed)
		wantError(t, err, api.Conflict, "service/default/fixed")

		fixed.Spec.IP = "10.97.0.5"
		_, err = services.Create(ctx, fixed)
		wantCode(t, err, api.Invalid)

		for _, name := range []string{"web", "dns", "other", "fixed"} {
			if err := services.Delete(ctx, "default", name, ""); err != nil {
				t.Fatal(err)
			}
		}

		if _, err := services.Get(ctx, "default", "web"); !api.Is(err, api.NotFound) || len(allocationKeys(s)) != 0 {
			t.Errorf("allocations after all services were deleted: %v", allocationKeys(s))
		}
	})
}

// TestServiceWithoutPorts checks that a service has an address only while it has ports.
func TestServiceWithoutPorts(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		services := client.Of(c, api.Services)

		for _, hasPorts := range []bool{false, true, false} {
			svc := newService("web", 0)
			if !hasPorts {
				svc.Spec.Ports = nil
			}

			ip := must(services.Put(t.Context(), svc))(t).Effective.IP
			synctest.Wait()

			if keys := allocationKeys(s); (ip != "") != hasPorts || (len(keys) > 0) != hasPorts {
				t.Errorf("with ports = %t: got the address %q and the allocations %q", hasPorts, ip, keys)
			}
		}
	})
}

func newAliasedService(name string, aliases ...string) *api.Service {
	svc := newService(name, 0)
	svc.Spec.Ports = nil
	svc.Spec.Aliases = aliases

	return svc
}

// TestDNSNameHasOneOwner checks that names and aliases of services never overlap, and that aliases are released.
func TestDNSNameHasOneOwner(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		services := client.Of(c, api.Services)
		must(services.Create(ctx, newAliasedService("db", "postgres", "shop_db_1")))(t)

		for field, svc := range map[string]*api.Service{
			"meta.name":       newAliasedService("postgres"),
			"spec.aliases[0]": newAliasedService("other", "db"),
			"spec.aliases[1]": newAliasedService("other", "free", "shop_db_1"),
		} {
			_, err := services.Create(ctx, svc)
			wantError(t, err, api.Conflict, "is used by service/default/db")

			if e, ok := errors.AsType[*api.Error](err); !ok || e.Blocker == nil || e.Fields[0].Path != field {
				t.Errorf("got %#v, want a blocker and the field %s", err, field)
			}
		}

		_, err := services.Create(ctx, newAliasedService("other", "other"))
		wantCode(t, err, api.Invalid)

		must(client.Of(c, api.Namespaces).Create(ctx, &api.Namespace{Meta: api.Meta{Name: "shop"}}))(t)
		neighbour := newAliasedService("postgres", "db", "shop_db_1")
		neighbour.Meta.Namespace = "shop"
		must(services.Create(ctx, neighbour))(t)

		must(services.Put(ctx, newAliasedService("db", "shop_db_1")))(t)
		must(services.Create(ctx, newAliasedService("postgres")))(t)

		if err := errors.Join(
			services.Delete(ctx, "default", "db", ""),
			services.Delete(ctx, "shop", "postgres", ""),
		); err != nil {
			t.Fatal(err)
		}

		synctest.Wait()

		if keys := allocationKeys(s); len(keys) > 0 {
			t.Errorf("got the allocations %q, want none", keys)
		}
	})
}

// TestConcurrentAllocations checks that concurrent requests never get the same service address,
// node subnet or node port.
func TestConcurrentAllocations(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		const n = 40
		var mu sync.Mutex
		ips := map[string]string{}

		subnets := map[string]string{}
		port := 0
		var wg sync.WaitGroup
		for i := range n {
			wg.Go(func() {
				svc, err := client.Of(c, api.Services).Create(ctx, newService(fmt.Sprint("s", i), 0))
				if err != nil {
					t.Error(err)
					return
				}

				mu.Lock()
				defer mu.Unlock()

				if other := ips[svc.Effective.IP]; other != "" {
					t.Errorf("%s and %s both have %s", other, svc.Meta.Name, svc.Effective.IP)
				}

				ips[svc.Effective.IP] = svc.Meta.Name
			})
			wg.Go(func() {
				node, err := client.Of(c, api.Nodes).Create(ctx, &api.Node{Meta: api.Meta{Name: fmt.Sprint("w", i)}})
				if err != nil {
					t.Error(err)
					return
				}

				mu.Lock()
				defer mu.Unlock()

				if other := subnets[node.Effective.Subnet]; other != "" {
					t.Errorf("%s and %s both have %s", other, node.Meta.Name, node.Effective.Subnet)
				}

				subnets[node.Effective.Subnet] = node.Meta.Name
			})
			wg.Go(func() {
				_, err := client.Of(c, api.Services).Create(ctx, newService(fmt.Sprint("p", i), 31000))
				mu.Lock()
				defer mu.Unlock()

				if err == nil {
					port++
				} else if !api.Is(err, api.Conflict) {
					t.Error(err)
				}
			})
		}

		wg.Wait()

		if len(ips) != n || len(subnets) != n || port != 1 {
			t.Errorf("got %d addresses, %d subnets and %d services with the port, want %d, %d and 1",
				len(ips), len(subnets), port, n, n)
		}
	})
}

func TestNodeSubnet(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		nodes := client.Of(c, api.Nodes)

		a := must(nodes.Create(ctx, &api.Node{Meta: api.Meta{Name: "a"}}))(t)
		b := must(nodes.Create(ctx, &api.Node{Meta: api.Meta{Name: "b"}}))(t)
		if a.Effective.Subnet != "10.244.0.0/24" || b.Effective.Subnet != "10.244.1.0/24" {
			t.Errorf("subnets are %s and %s, want 10.244.0.0/24 and 10.244.1.0/24",
				a.Effective.Subnet, b.Effective.Subnet)
		}

		a.Spec.Cordoned = true
		a = must(nodes.Put(ctx, a))(t)
		if a.Effective.Subnet != "10.244.0.0/24" || !a.Effective.Cordoned {
			t.Errorf("node after it was cordoned: %+v, want the same subnet", a.Effective)
		}

		for _, bad := range []string{"10.244.7.0/25", "10.245.0.0/24", "10.244.7.1/24", "10.244.1.0/24"} {
			_, err := nodes.Create(ctx, &api.Node{Meta: api.Meta{Name: "c"}, Spec: api.NodeSpec{Subnet: bad}})
			if err == nil {
				t.Errorf("subnet %s was accepted", bad)
			}
		}

		a.Spec.Subnet = "10.244.9.0/24"
		_, err := nodes.Put(ctx, a)
		wantCode(t, err, api.Invalid)

		if err := nodes.Delete(ctx, "", "a", ""); err != nil {
			t.Fatal(err)
		}

		_, err = nodes.Get(ctx, "", "a") // wait for the cache, which has the free subnets
		wantCode(t, err, api.NotFound)

		again := must(nodes.Create(ctx, &api.Node{Meta: api.Meta{Name: "d"}}))(t)
		if again.Effective.Subnet != "10.244.0.0/24" {
			t.Errorf("new node has subnet %s, want the one of the deleted node", again.Effective.Subnet)
		}
	})
}

// TestSubnetsInOrder checks that a new node gets the lowest free subnet.
func TestSubnetsInOrder(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		s.admission.Networks.Pods = netip.MustParsePrefix("10.244.0.0/20")
		ctx := t.Context()
		nodes := client.Of(c, api.Nodes)

		create := func(name string, i int) {
			t.Helper()

			n := must(nodes.Create(ctx, &api.Node{Meta: api.Meta{Name: name}}))(t)
			if want := fmt.Sprintf("10.244.%d.0/24", i); n.Effective.Subnet != want {
				t.Errorf("%s has %s, want %s", name, n.Effective.Subnet, want)
			}
		}
		for i := range 16 {
			create(fmt.Sprint("w", i), i)
		}

		for _, i := range []int{12, 0, 5} {
			name := fmt.Sprint("w", i)
			if err := nodes.Delete(ctx, "", name, ""); err != nil {
				t.Fatal(err)
			}

			_, err := nodes.Get(ctx, "", name) // see TestNodeSubnet
			wantCode(t, err, api.NotFound)
			create(fmt.Sprint("again", i), i)
		}
	})
}

func TestPodRangeExhausted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, stop := run(t, Config{PodsCIDR: "10.0.0.0/23"})
		defer s.Close()
		defer stop()

		nodes := client.Of(client.InProcess(s.InProcess(system)), api.Nodes)
		must(nodes.Create(t.Context(), &api.Node{Meta: api.Meta{Name: "w0"}}))(t)
		must(nodes.Create(t.Context(), &api.Node{Meta: api.Meta{Name: "w1"}}))(t)

		_, err := nodes.Create(t.Context(), &api.Node{Meta: api.Meta{Name: "w2"}})
		wantError(t, err, api.Conflict, "the pod range 10.0.0.0/23 has no free /24")
	})
}

func TestInvalidRanges(t *testing.T) {
	for name, cfg := range map[string]Config{
		"smaller than a subnet": {PodsCIDR: "10.0.0.0/25"},
		"not a network":         {PodsCIDR: "x"},
		"overlaps the services": {PodsCIDR: "10.96.0.0/12"},
		"host bits":             {ServicesCIDR: "10.96.0.1/16"},
		"IPv6":                  {ServicesCIDR: "fd00::/64"},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := Open(t.Context(), cfg); err == nil {
				t.Errorf("Open accepted the ranges %q and %q, want an error", cfg.PodsCIDR, cfg.ServicesCIDR)
			}
		})
	}
}
