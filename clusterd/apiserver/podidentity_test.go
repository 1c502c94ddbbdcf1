package apiserver

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	"github.com/google/go-cmp/cmp"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// sharedIdentityKey saves the tests the time to generate one each.
var sharedIdentityKey = sync.OnceValues(keys.NewIdentityKey)

// issuingCluster is a server in virtual time with the nodes w1 and w2, and the namespace shop.
type issuingCluster struct {
	*testing.T
	server *Server
	client *client.Client
}

const issuerURL = "https://id.example.com"

func runIssuingCluster(t *testing.T, f func(c issuingCluster)) {
	t.Parallel()

	key := must(sharedIdentityKey())(t)

	synctest.Test(t, func(t *testing.T) {
		set := must(keys.New("test"))(t).ReplaceIdentityKeys(key, time.Now())

		s, stop := run(t, Config{Keys: set, IdentityIssuer: issuerURL})
		defer s.Close()
		defer stop()

		c := issuingCluster{t, s, client.InProcess(s.InProcess(system))}
		makeNamespace(t, c.client, "shop", api.NamespaceSpec{})
		makeNode(t, c.client, "w1", "8", "8Gi")
		makeNode(t, c.client, "w2", "8", "8Gi")
		f(c)
	})
}

// createPod creates a pod on w1 with the identity aws.
func (c issuingCluster) createPod(name string, spec api.PodSpec) *api.Pod {
	c.Helper()

	spec.Container = api.Container{Image: "nginx:1", CPU: "10m", Memory: "16Mi"}
	spec.Node = "w1"

	if spec.Identities == nil {
		spec.Identities = map[string]api.Identity{"aws": {Audience: "sts.amazonaws.com"}}
	}

	pod := &api.Pod{Meta: api.Meta{Namespace: "shop", Name: name}, Spec: spec}

	return must(client.Of(c.client, api.Pods).Create(c.Context(), pod))(c.T)
}

var nodeW1 = state.Identity{Role: state.RoleNode, Name: "w1"}

// getTokens returns the tokens that w1 gets for a pod.
func (c issuingCluster) getTokens(pod string) map[string]string {
	c.Helper()

	var identity api.PodIdentity

	code, body := call(c.server, nodeW1, "POST", "/v1/namespaces/shop/pods/"+pod+"/identity", "")
	if code != http.StatusOK || json.Unmarshal([]byte(body), &identity) != nil {
		c.Fatalf("got %d %s, want tokens", code, body)
	}

	return identity.Tokens
}

// RoundTrip sends a request without credentials to the server, with TLS over loopback. The socket is open only
// for this request, because virtual time stands still while a goroutine waits for the network.
func (c issuingCluster) RoundTrip(r *http.Request) (*http.Response, error) {
	issuer := httptest.NewTLSServer(c.server) // its client and its certificate are for *.example.com
	defer issuer.Close()

	resp, err := issuer.Client().Transport.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	buffered := *resp
	buffered.Body = io.NopCloser(bytes.NewReader(body))

	return &buffered, err
}

// discover returns a relying party that knows only the issuer, and fetches its document and keys over loopback.
func (c issuingCluster) discover(audience string) *oidc.IDTokenVerifier {
	c.Helper()

	ctx := oidc.ClientContext(c.Context(), &http.Client{Transport: c})

	return must(oidc.NewProvider(ctx, issuerURL))(c.T).Verifier(&oidc.Config{ClientID: audience})
}

// copyKeys returns a relying party with a copy of the published keys, which it never fetches again.
func (c issuingCluster) copyKeys() *oidc.IDTokenVerifier {
	c.Helper()

	var published jose.JSONWebKeySet
	mustSucceed(c, json.Unmarshal(must(c.client.ReadIssuer(c.Context()))(c.T).JWKS, &published))

	copied := &oidc.StaticKeySet{}

	for _, key := range published.Keys {
		if !key.IsPublic() {
			c.Fatalf("key %s is published with its private part", key.KeyID)
		}

		copied.PublicKeys = append(copied.PublicKeys, key.Key)
	}

	return oidc.NewVerifier(issuerURL, copied, &oidc.Config{SkipClientIDCheck: true})
}

func accepts(ctx context.Context, verifier *oidc.IDTokenVerifier, token string) bool {
	_, err := verifier.Verify(ctx, token)
	return err == nil
}

// TestRelyingPartyAcceptsIdentity checks that go-oidc finds the keys by discovery, and accepts the token of a pod
// for its audience until it expires.
func TestRelyingPartyAcceptsIdentity(t *testing.T) {
	runIssuingCluster(t, func(c issuingCluster) {
		verifier := c.discover("sts.amazonaws.com")
		var token string

		for kind, spec := range map[string]api.PodSpec{"app": {App: "api"}, "job": {Job: "api"}} {
			pod := c.createPod("of-"+kind, spec)
			token = c.getTokens(pod.Meta.Name)["aws"]

			var got map[string]any
			mustSucceed(c, must(verifier.Verify(c.Context(), token))(c.T).Claims(&got))

			for _, varying := range []string{"iat", "nbf", "exp", "jti"} {
				delete(got, varying)
			}

			want := map[string]any{
				"iss": issuerURL, "aud": "sts.amazonaws.com", "sub": "shop/" + kind + "/api", "namespace": "shop",
				kind: "api", "pod": pod.Meta.Name, "pod_uid": pod.Meta.UID, "node": "w1",
				"node_uid": must(client.Of(c.client, api.Nodes).Get(c.Context(), "", "w1"))(c.T).Meta.UID,
			}
			if diff := cmp.Diff(want, got); diff != "" {
				c.Errorf("claims (-want +got):\n%s", diff)
			}
		}

		if accepts(c.Context(), c.discover("vault"), token) {
			c.Error("the token is accepted for another audience")
		}

		time.Sleep(time.Hour + time.Second)

		if accepts(c.Context(), verifier, token) {
			c.Error("the token is accepted after its ttl")
		}
	})
}

// TestIdentityIsRefused checks that only the node of a pod gets its tokens, and that no pod has a chosen subject.
func TestIdentityIsRefused(t *testing.T) {
	runIssuingCluster(t, func(c issuingCluster) {
		c.createPod("api", api.PodSpec{App: "api"})
		c.createPod(
			"plain",
			api.PodSpec{App: "api", PodTemplate: api.PodTemplate{Identities: map[string]api.Identity{}}},
		)
		c.createPod("forged", api.PodSpec{App: "x/../../bank/app/api"})
		c.createPod("both", api.PodSpec{App: "api", Job: "report"})

		ended := c.createPod("ended", api.PodSpec{Job: "report"})
		ended.Status.Phase = api.PhaseSucceeded
		must(client.Of(c.client, api.Pods).PutStatus(c.Context(), ended))(c.T)

		for _, tc := range []struct {
			by         state.Identity
			path, want string
		}{
			{state.Identity{Role: state.RoleNode, Name: "w2"}, "api/identity", "only the node that runs"},
			{state.Identity{Role: state.RoleUser, Name: "w1"}, "api/identity", "only the node that runs"},
			{nodeW1, "missing/identity", "only the node that runs"},
			{nodeW1, "api/identity?uid=earlier", "was replaced"},
			{nodeW1, "ended/identity", "has ended"},
			{nodeW1, "plain/identity", "has no identities"},
			{nodeW1, "forged/identity", "one app or job"},
			{nodeW1, "both/identity", "one app or job"},
		} {
			wantResponse(c.T, c.server, tc.by, "POST", "/v1/namespaces/shop/pods/"+tc.path, "", 403, tc.want)
		}
	})
}

// TestIdentityRotationBreaksNoVerifier checks each valid token throughout a rotation, with a verifier that fetches
// keys, and with one that has copied them once after the rotation began.
func TestIdentityRotationBreaksNoVerifier(t *testing.T) {
	runIssuingCluster(t, func(c issuingCluster) {
		c.createPod("api", api.PodSpec{App: "api", PodTemplate: api.PodTemplate{
			Identities: map[string]api.Identity{"aws": {Audience: "aws", TTL: "24h"}},
		}})

		before := c.copyKeys()
		fetching := c.discover("aws")
		wantResponse(c.T, c.server, system, "POST", "/v1/keys/identity", "", 200, "ends_at")
		wantResponse(c.T, c.server, system, "POST", "/v1/keys/identity", "", 409, "already in progress")

		after := c.copyKeys()
		check := func(when, token string, wantOldKey bool) {
			for name, v := range map[string]*oidc.IDTokenVerifier{"old": fetching, "copy": after, "new": c.copyKeys()} {
				if _, err := v.Verify(c.Context(), token); err != nil {
					c.Errorf("%s: the verifier %q refuses the token: %v", when, name, err)
				}
			}

			if got := accepts(c.Context(), before, token); got != wantOldKey {
				c.Errorf("%s: the previous key has signed the token: %t, want %t", when, got, wantOldKey)
			}
		}

		c.ageIdentityKeys(keys.IdentityNotice - time.Minute)
		last := c.getTokens("api")["aws"]
		check("before the new key signs", last, true)

		time.Sleep(time.Minute)
		check("when the new key signs", c.getTokens("api")["aws"], false)

		c.ageIdentityKeys(api.MaxIdentityTTL)
		check("when the last token of the previous key expires", last, true)

		c.ageIdentityKeys(keys.IdentityRetention - api.MaxIdentityTTL)

		if accepts(c.Context(), c.copyKeys(), last) {
			c.Error("the previous key is still published after its retention")
		}
	})
}

// ageIdentityKeys makes the keys older. Even in virtual time, days take a server seconds.
func (c issuingCluster) ageIdentityKeys(by time.Duration) {
	c.Helper()

	age := func(_ *state.Snapshot, set *keys.Set) (*keys.Set, error) {
		set.Identity = append(keys.IdentityKeys{}, set.Identity...)
		for i := range set.Identity {
			set.Identity[i].SignsAt = set.Identity[i].SignsAt.Add(-by)
		}

		return set, nil
	}
	must(c.server.rotation.UpdateKeys(c.Context(), state.SystemCaller("test"), age))(c.T)
}

// TestForgetIdentityKeys checks that a leaked key can be withdrawn at once.
func TestForgetIdentityKeys(t *testing.T) {
	runIssuingCluster(t, func(c issuingCluster) {
		c.createPod("api", api.PodSpec{App: "api"})
		old := c.getTokens("api")["aws"]
		wantResponse(c.T, c.server, system, "POST", "/v1/keys/identity?forget=true", "", 200, "signs_at")

		verifier := c.copyKeys()
		if accepts(c.Context(), verifier, old) || !accepts(c.Context(), verifier, c.getTokens("api")["aws"]) {
			c.Error("want only new tokens to be accepted")
		}
	})
}

// TestIssuerIsStable checks that the default issuer and the keys depend only on what a snapshot restores: the store
// and the root key.
func TestIssuerIsStable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{Store: NewMemoryStore(), Keys: must(keys.New("test"))(t)}
		read := func(name string) client.Issuer {
			cfg.Name = name

			s, stop := run(t, cfg)
			defer stop()

			return must(client.InProcess(s.InProcess(system)).ReadIssuer(t.Context()))(t)
		}

		defer cfg.Store.Close()

		first := read("s1")
		if diff := cmp.Diff(first, read("s2")); diff != "" {
			t.Errorf("another server has another issuer:\n%s", diff)
		}

		other := must(keys.New("test"))(t).DefaultIssuer()
		if api.CheckIssuer(first.URL) != nil || first.URL == other || !strings.Contains(string(first.JWKS), "RS256") {
			t.Errorf("got %s with the keys %s, want a valid issuer of this cluster, and a key", first.URL, first.JWKS)
		}
	})
}

// TestAPIAcceptsIdentity checks that a login with the cluster's issuer gives a pod its roles until the pod ends, with
// an exchange of the token and without one. The server has no verifier that could send a request.
func TestAPIAcceptsIdentity(t *testing.T) {
	runIssuingCluster(t, func(c issuingCluster) {
		put(c.T, c.server, "/v1/logins/pods", `{"spec":{"issuer":"`+issuerURL+`","audience":"clusterd",
			"rules":{"runner":{"claims":{"sub":"shop/app/runner"},"roles":["shop/deployer"]}}}}`, 201)

		template := api.PodTemplate{Identities: map[string]api.Identity{
			"api":   {Audience: "clusterd"},
			"short": {Audience: "clusterd", TTL: "10m"},
			"aws":   {Audience: "sts.amazonaws.com"},
		}}
		pod := c.createPod("runner", api.PodSpec{App: "runner", PodTemplate: template})
		c.createPod("other", api.PodSpec{App: "other", PodTemplate: template})
		tokens := c.getTokens("runner")
		other := c.getTokens("other")["api"]

		logIn := func(token string) (api.LoginResponse, error) {
			return c.client.Login(c.Context(), api.LoginRequest{Login: "pods", IDToken: token})
		}
		send := func(token, method, path string, code int, text string) {
			c.Helper()

			if w := sendRequest(c.server, nil, token, method, path); w.Code != code ||
				!strings.Contains(w.Body.String(), text) {
				c.Errorf("%s %s: got %d %s, want %d with %q", method, path, w.Code, w.Body, code, text)
			}
		}
		wantRefusal := func(token string, code api.Code, text string) {
			c.Helper()

			_, err := logIn(token)
			wantError(c.T, err, code, text)
			send(token, "GET", "/v1/me", int(code), text)
		}

		session := must(logIn(tokens["api"]))(c.T).Token
		for _, token := range []string{session, tokens["api"]} {
			send(token, "GET", "/v1/me", 200, `"pods:shop/app/runner"`)
			send(token, "GET", "/v1/namespaces/shop/apps", 200, "")
			send(token, "GET", "/v1/namespaces/default/apps", 403, "")
		}

		send(session, "DELETE", "/v1/namespaces/shop/apps/none", 404, "")
		send(tokens["api"], "DELETE", "/v1/namespaces/shop/apps/none", 401, "only for GET")

		signed := func(token string) string { return token[:strings.LastIndex(token, ".")] }
		wantRefusal(signed(tokens["api"])+other[len(signed(other)):], api.Unauthenticated, "not signed")
		wantRefusal("eyJhbGciOiJub25lIn0."+strings.Split(tokens["api"], ".")[1]+".", api.Unauthenticated, "not signed")
		wantRefusal(tokens["aws"], api.Unauthenticated, "the claim aud")
		wantRefusal(other, api.Denied, "the claim sub")

		time.Sleep(10 * time.Minute)
		wantRefusal(tokens["short"], api.Unauthenticated, "the claim exp")

		pod.Status.Phase = api.PhaseFailed
		must(client.Of(c.client, api.Pods).PutStatus(c.Context(), pod))(c.T)
		wantRefusal(tokens["api"], api.Unauthenticated, "has ended")
		send(session, "GET", "/v1/me", 401, "has ended")
	})
}

// TestAccessEndsWithTheNode checks that the tokens on a stolen node are worthless once it is deleted, although its
// pod has not ended, and also after a new machine has taken its name.
func TestAccessEndsWithTheNode(t *testing.T) {
	runIssuingCluster(t, func(c issuingCluster) {
		put(c.T, c.server, "/v1/logins/pods", `{"spec":{"issuer":"`+issuerURL+`","audience":"sts.amazonaws.com",
			"rules":{"db":{"claims":{"namespace":"shop"},"roles":["shop/deployer"]}}}}`, 201)
		c.createPod("db", api.PodSpec{App: "db"})

		stolen := c.getTokens("db")["aws"]
		session := must(c.client.Login(c.Context(), api.LoginRequest{Login: "pods", IDToken: stolen}))(c.T).Token

		wantRefusals := func() {
			for _, token := range []string{stolen, session} {
				bearer{c.T, c.server, token}.want("GET /v1/me", "", 401, "whose node w1 was deleted")
			}
		}

		wantResponse(c.T, c.server, system, "DELETE", "/v1/nodes/w1", "", 200, "")
		wantRefusals()

		makeNode(c.T, c.client, "w1", "8", "8Gi")
		wantRefusals()
		bearer{c.T, c.server, c.getTokens("db")["aws"]}.want("GET /v1/me", "", 200, "pods:shop/app/db")
	})
}
