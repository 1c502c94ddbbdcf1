//go:build linux

package edge

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestHealthCheckOfLoadBalancers(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	f.setRoute("shop", `"service": "web"`)
	f.expect(
		"GET http://10.0.0.11/healthz -> 200",
		"HEAD http://10.0.0.11:8080/healthz -> 200",
		"GET http://[fd00::1]/healthz -> 200",
		"GET http://10.0.0.11/ -> 404",
		"GET http://deleted.test/healthz -> 404",
		"GET http://shop.test/healthz -> 200 | Pod: web",
	)
	f.check("haproxy's check", f.sendRaw("OPTIONS /healthz HTTP/1.0\r\n\r\n"), "200")

	f.state.IsDraining = true
	f.proxy.Update(f.state)
	f.expect("GET http://10.0.0.11/healthz -> 503 | Clusterd-Error: draining", "GET / -> 200")

	f.state.IsDraining = false
	f.proxy.Update(f.state)
	f.expect("GET http://10.0.0.11/healthz -> 200")

	f.proxy.isStopping.Store(true)
	f.expect("GET http://10.0.0.11/healthz -> 503")
}

func TestEdgeIsInUseUntilLoadBalancersHaveNoticed(t *testing.T) {
	f := start(t)
	if f.proxy.IsInUse() {
		t.Error("the edge is in use without a load balancer")
	}

	f.expect("GET http://10.0.0.11/healthz -> 200")

	if !f.proxy.IsInUse() {
		t.Error("the edge is not in use after a health check")
	}

	open := new(limit.Connection)
	open.Requests.Add(1)
	f.proxy.clients.Add(open)

	defer f.proxy.clients.Remove(open)

	for age, want := range map[time.Duration]bool{noticeTime: true, 2 * noticeTime: false} {
		f.proxy.healthyAt.Store(new(time.Now().Add(-age)))

		if got := f.proxy.IsInUse(); got != want {
			t.Errorf("%s after the last check, with an open request: got %t, want %t", age, got, want)
		}
	}
}

func TestVisitorCannotChooseTheForwardedHost(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	f.setPaths(`"/cdn": {"request_headers": {"set": {"X-Forwarded-Host": "cdn.test"}}}`)

	const forged = " | X-Forwarded-Host: forged.test:8443 -> 200 | Got-X-Forwarded-Port: 443"
	f.expect("GET /" + forged + " | Got-X-Forwarded-Host: shop.test")

	f.setEdge(trustLoopback)
	f.expect(
		"GET /"+forged+" | Got-X-Forwarded-Host: shop.test",
		"GET /cdn"+forged+" | Got-X-Forwarded-Host: cdn.test",
	)
}

// lineWriter passes on what is written to an access log.
type lineWriter chan string

func (w lineWriter) Write(p []byte) (int, error) {
	w <- string(p)
	return len(p), nil
}

func TestRequestIDConnectsPodAndAccessLog(t *testing.T) {
	lines := make(lineWriter, 10)
	f := startProxy(t, newProxy(Config{AccessLog: lines}))
	f.startService("web", echo)
	f.setRoute("shop", `"service": "web"`)

	id := f.send("GET /").Get("Got-X-Request-Id")
	if line := testkit.Receive(t, "the request is logged", lines); !strings.Contains(line, `"request_id":"`+id+`"`) {
		t.Errorf("got the line %s, want the ID %s", line, id)
	}

	next := f.send("GET /").Get("Got-X-Request-Id")
	if !regexp.MustCompile(`^[0-9a-f]{32}$`).MatchString(id) || next == id {
		t.Errorf("got the IDs %q and %q, want different ones with 32 hexadecimal digits", id, next)
	}

	f.expect(
		"GET / | X-Request-Id: sent -> 200 | Got-X-Request-Id: sent | X-Request-Id:",
		"GET http://none.test/ | X-Request-Id: sent -> 404 | X-Request-Id: sent",
	)
}
