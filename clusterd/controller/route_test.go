package controller

import (
	"encoding/base64"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestLeaderCleansUpDNSRecords leaves the record of a former leader, whose credentials have been gone for a week.
func TestLeaderCleansUpDNSRecords(t *testing.T) {
	runCluster(t, 0, nil, func(tc *testCluster) {
		vault := tc.server.Vault(0)
		isStored := func() bool {
			records, err := vault.ListDNSRecords(tc.ctx)
			return err != nil || len(records) > 0
		}

		err := vault.WriteDNSRecord(tc.ctx, routecert.DNSRecord{
			Name: "_acme-challenge.shop.test",
			Zone: api.ACMEZone{
				Provider: api.DNSProviderCloudflare,
				Secret:   api.SecretRef{Namespace: "default", Name: "gone"},
			},
			CreatedAt: api.Now().Add(-7 * 24 * time.Hour),
		})
		if err != nil {
			tc.t.Fatal(err)
		}

		time.Sleep(30 * time.Second)

		if !isStored() {
			tc.t.Error("the record was removed before its order could continue")
		}

		tc.waitFor("the record is given up", 2*time.Minute, func() bool { return !isStored() })
	})
}

// TestRouteFollowsItsSecret rotates, breaks and expires the certificate in a secret. Then it deletes
// the namespace.
func TestRouteFollowsItsSecret(t *testing.T) {
	runCluster(t, 0, nil, func(tc *testCluster) {
		check := func(_ any, err error) {
			t.Helper()

			if err != nil {
				tc.t.Fatal(err)
			}
		}

		meta := api.Meta{Namespace: "team", Name: "shop"}
		hosts := []string{"shop.test"}
		routes := client.Of(tc.client, api.Routes)
		secrets := client.Of(tc.client, api.Secrets)
		namespaces := client.Of(tc.client, api.Namespaces)

		authority, err := routecert.NewAuthority()
		check(nil, err)

		var pair api.KeyPair

		putPair := func() {
			check(secrets.Put(tc.ctx, &api.Secret{
				Meta: meta,
				Spec: api.SecretSpec{
					Data:       map[string]string{"tls.crt": pair.Chain},
					BinaryData: map[string]string{"tls.key": base64.StdEncoding.EncodeToString([]byte(pair.Key))},
				},
			}))
		}

		putSecret := func(host string, left time.Duration) {
			pair, err = routecert.Sign(authority, []string{host}, api.Now().Add(left-90*24*time.Hour))
			check(nil, err)
			putPair()
		}

		var last api.Certificate
		const newCertificate, sameCertificate = true, false
		expect := func(after time.Duration, reason api.Reason, isNew bool) {
			t.Helper()
			time.Sleep(after)
			r, err := routes.Get(tc.ctx, meta.Namespace, meta.Name)
			check(nil, err)

			c := api.Deref(r.Status.Certificate)
			if r.Status.Reason != reason || (c.ChainHash != last.ChainHash) != isNew {
				t.Errorf("status is %+v, want the reason %s and a new certificate: %v", r.Status, reason, isNew)
			}

			if time.Since(r.Meta.CreatedAt) < time.Minute && r.Meta.Revision > 100 {
				t.Errorf("revision %d: the controller writes in a loop", r.Meta.Revision)
			}

			last = c
		}

		check(namespaces.Create(tc.ctx, &api.Namespace{
			Meta: api.Meta{Name: meta.Namespace},
			Spec: api.NamespaceSpec{Allow: &api.Allow{Hosts: hosts}, ForceDestroy: new(true)},
		}))
		check(routes.Create(tc.ctx, &api.Route{
			Meta: meta,
			Spec: api.RouteSpec{Hosts: hosts, Service: "web", TLS: &api.RouteTLS{Secret: meta.Name}},
		}))

		expect(time.Second, api.ReasonMissingSecret, sameCertificate)

		putSecret("shop.test", time.Hour)
		expect(time.Second, api.ReasonServiceMissing, newCertificate)

		// The edges must also fetch a chain that has only gained an issuer, from a file with a byte order mark.
		pair.Chain += "\uFEFF" + authority.Chain
		putPair()
		expect(time.Second, api.ReasonServiceMissing, newCertificate)

		putSecret("other.test", time.Hour)
		expect(time.Second, api.ReasonCertificateInvalid, sameCertificate)

		putSecret("shop.test", 2*time.Minute)
		expect(time.Second, api.ReasonServiceMissing, newCertificate)
		expect(3*time.Minute, api.ReasonCertificateInvalid, sameCertificate)

		s, err := secrets.Get(tc.ctx, meta.Namespace, meta.Name)
		if err != nil || !slices.Equal(s.Status.UsedBy, []string{"route/shop"}) {
			t.Errorf("the secret is %+v (%v), want it to be used by the route", s, err)
		}

		isRemoved := func() bool {
			record, err := tc.server.Vault(0).ReadRecord(tc.ctx, meta.Namespace, last.ID)
			return err == nil && record.Certificate == nil
		}
		if isRemoved() {
			t.Error("a key that is in use was removed")
		}

		check(nil, namespaces.Delete(tc.ctx, "", meta.Namespace, ""))
		tc.waitFor("the key is removed", 2*time.Minute, isRemoved)
	})
}

// TestRouteFollowsItsUsers checks that each change of a secret with users changes the status that edges watch.
func TestRouteFollowsItsUsers(t *testing.T) {
	runCluster(t, 0, nil, func(tc *testCluster) {
		check := func(_ any, err error) {
			t.Helper()

			if err != nil {
				tc.t.Fatal(err)
			}
		}

		meta := api.Meta{Namespace: api.DefaultNamespace, Name: "shop"}
		routes := client.Of(tc.client, api.Routes)
		secrets := client.Of(tc.client, api.Secrets)

		putUser := func(name string) {
			data := map[string]string{name: "$2y$05$" + strings.Repeat("a", 53)}
			check(secrets.Put(tc.ctx, &api.Secret{Meta: meta, Spec: api.SecretSpec{Data: data}}))
		}

		last := ""
		expect := func(reason api.Reason) {
			t.Helper()
			time.Sleep(time.Second)

			r, err := routes.Get(tc.ctx, meta.Namespace, meta.Name)
			check(nil, err)

			if r.Status.Reason != reason || r.Status.Trust.Version == last {
				t.Errorf("status is %+v, want the reason %s and another version than %q", r.Status, reason, last)
			}

			last = r.Status.Trust.Version
		}

		defaults := &api.RouteSettings{Auth: &api.RouteAuth{BasicSecret: meta.Name}}
		check(routes.Create(tc.ctx, &api.Route{
			Meta: meta,
			Spec: api.RouteSpec{Hosts: []string{"shop.test"}, Service: "web", Defaults: defaults},
		}))
		expect(api.ReasonMissingSecret)

		putUser("ann")
		expect(api.ReasonServiceMissing)

		putUser("bob")
		expect(api.ReasonServiceMissing)

		check(nil, secrets.Delete(tc.ctx, meta.Namespace, meta.Name, ""))
		expect(api.ReasonMissingSecret)
	})
}
