//go:build linux

package edge

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// startSleeping returns a proxy whose route shop leads to the service web, whose app sleeps.
func startSleeping(t *testing.T, p *Proxy) *fixture {
	f := startProxy(t, p)
	f.setRoute("shop", `"service": "web"`)
	f.setSleepingService("web")

	return f
}

// setSleepingService is setService for an app that can sleep, and listens on port 8080.
func (f *fixture) setSleepingService(name string, pods ...api.Endpoint) {
	putService(&f.state, name, pods...)

	spec := &f.state.Endpoints[len(f.state.Endpoints)-1].Spec
	spec.ReportsDemand = true
	spec.HoldPorts = map[string]int{"http": 8080}

	f.proxy.Update(f.state)
}

func (f *fixture) readDemand(service string) api.Demand {
	all := f.proxy.ReadDemand()
	return all[slices.IndexFunc(all, func(d api.Demand) bool { return d.Service == service })]
}

func (f *fixture) waitForOpen(service string, n int) {
	f.t.Helper()
	testkit.Eventually(f.t, fmt.Sprint(n, " requests are open"), func() bool { return f.readDemand(service).Open == n })
}

// expectWake waits until the proxy asks for the wake of exactly one service.
func (f *fixture) expectWake(service string) {
	f.t.Helper()

	ctx, cancel := context.WithTimeout(f.t.Context(), testkit.Timeout)
	defer cancel()

	if got := f.proxy.WaitForWakes(ctx); !slices.Equal(got, []api.Ref{api.Services.Ref("team", service)}) {
		f.t.Errorf("the proxy asks to wake %v, want only %s", got, service)
	}
}

func TestPausedAppHasAPage(t *testing.T) {
	f := start(t)
	f.setRoute("shop", `"service": "web"`)

	putService(&f.state, "web")
	f.state.Services[0].Status.Reason = api.ReasonPaused
	f.proxy.Update(f.state)

	f.expect("GET / -> 503 | Clusterd-Error: paused | Cache-Control: no-store")

	f.setService("web", f.startPod("web", echo))
	f.expect("GET / -> 200")
}

func TestRequestsWaitForSleepingApp(t *testing.T) {
	forEachProtocol(t, func(_ *testing.T, f *fixture) {
		f.setSleepingService("web")

		var wg sync.WaitGroup
		for i := range 5 {
			wg.Go(func() { f.expect("GET / -> 200") })
			wg.Go(func() { f.expect(fmt.Sprintf("POST / | Body: order %d -> 200 | Body: order %[1]d", i)) })
		}

		f.expectWake("web")
		f.waitForOpen("web", 10)
		f.setSleepingService("web", f.startPod("web", echo))
		wg.Wait()
		f.waitForOpen("web", 0)
	})
}

// A pod without a health check is ready before it listens.
// setAwaitedService is setService for an app that does not sleep, and whose next pod is on its way.
func (f *fixture) setAwaitedService(name string) {
	putService(&f.state, name)
	f.state.Endpoints[len(f.state.Endpoints)-1].Spec.HoldPorts = map[string]int{"http": 8080}
	f.proxy.Update(f.state)
}

func TestDrainedEdgeHoldsRequestsWhilePodIsOnItsWay(t *testing.T) {
	f := start(t)
	f.state.IsDraining = true
	f.setRoute("shop", `"service": "web"`)
	f.setAwaitedService("web")

	var held sync.WaitGroup
	held.Go(func() { f.expect("POST / | Body: order -> 200 | Body: order") })
	f.awaitHeld()

	f.startService("web", echo) // one update adds the pod and ends the hold
	held.Wait()

	f.setAwaitedService("web")
	held.Go(func() { f.expect("GET / -> 503 | Clusterd-Error: no_ready_pods") })
	f.awaitHeld()

	f.setService("web")
	held.Wait()
}

func TestRequestThatJustMissesAwaitedPodTriesAgain(t *testing.T) {
	b := new(backend)
	b.scaling.update(api.EndpointsSpec{}, 8080, false)

	shouldHold, _ := b.tryOnce(func() error {
		b.scaling.update(api.EndpointsSpec{}, 0, true)
		return errNoReadyPods
	})
	if !shouldHold {
		t.Error("the request fails, want another try")
	}
}

func TestRequestsWaitForPodThatDoesNotListen(t *testing.T) {
	f := startSleeping(t, newProxy(Config{}))
	f.setSleepingService("web", refusingPod)

	var wg sync.WaitGroup
	wg.Go(func() { f.expect("POST / | Body: order -> 200 | Body: order") })

	f.waitForOpen("web", 1)
	time.Sleep(5 * minConnectDelay) // for its retries
	f.setSleepingService("web", f.startPod("web", echo))
	wg.Wait()
}

func TestWrongCertificateIsNotWaitedFor(t *testing.T) {
	f := startSleeping(t, newProxy(Config{}))
	f.setSleepingService("web", f.startTLSPod("web", newAuthority().issue("web")))
	f.setPaths(`"/": {"protocol": "https", "verify": {"ca": "trust/ca.crt"}}`)
	f.expect("GET / -> 503 | Clusterd-Error: trust_missing")

	f.trust("shop", newAuthority())
	f.expect("GET / -> 502 | Clusterd-Error: certificate_invalid")
}

func TestHoldEndsInTime(t *testing.T) {
	p := newProxy(Config{})
	p.holdTimeout = time.Millisecond

	f := startSleeping(t, p)
	f.expect("GET / -> 503 | Clusterd-Error: not_awake")

	f.setSleepingService("web", refusingPod)
	f.expect("GET / -> 503 | Clusterd-Error: not_awake")
}

func TestHeldRequestsKeepTheirSlots(t *testing.T) {
	const requests = 20

	f := startSleeping(t, newProxy(Config{MaxSockets: 100}))
	f.useProtocol(2)
	f.expect("GET / | Host: other.test -> 404") // opens the connection that all requests share

	responses := make(chan http.Header, requests)
	for range requests {
		go func() { responses <- f.send("GET /") }()
	}

	f.check("a request beyond the limit", <-responses, "429 | Clusterd-Error: too_many_open")
	f.setService("web") // the app cannot sleep any more, which releases the others

	for range requests - 1 {
		<-responses
	}
}

func TestOnlyAdmittedRequestsCount(t *testing.T) {
	f := startSleeping(t, newProxy(Config{}))
	f.setAccess("web")
	f.startService("awake", echo)
	f.setPaths(`"/denied": {"deny": ["127.0.0.0/8"]}, "/copied": {"service": "awake", "mirror": {"web": 100}}`)

	// A request that wakes the app would not return.
	f.expect(
		"GET /denied -> 403 | Clusterd-Error: address_denied",
		"POST / | Body: order -> 403 | Clusterd-Error: access_denied",
		"GET /copied -> 200",
	)

	// Nor do they keep it awake.
	f.setSleepingService("web", newEndpoint("web", &net.TCPAddr{Port: 8080}))
	f.setAccess("web")
	f.expect("GET / -> 403 | Clusterd-Error: access_denied")

	web := f.proxy.table.Load().backends[backendKey{service: objectName{"team", "web"}}]
	if got, _ := web.scaling.meter.Read(); got.Average != 0 {
		t.Errorf("the app has the demand %+v, want none", got)
	}
}

func TestWebSocketIsOpenUntilItCloses(t *testing.T) {
	f := start(t)
	f.setRoute("shop", `"service": "web"`)

	pod := f.startPod("web", echo)
	f.setService("web", pod)
	ping := f.openWebSocket()

	if got := f.proxy.ReadDemand(); len(got) > 0 {
		t.Errorf("got the demand %+v for an app that does not scale by requests, want none", got)
	}

	f.setSleepingService("web", pod)

	if got := f.readDemand("web"); got.Open != 1 || got.IdleSeconds != 0 || !got.HasPods {
		t.Errorf("got %+v, want one open request and a pod", got)
	}

	pod.Draining = true
	f.setSleepingService("web", pod)
	ping()

	if got := f.readDemand("web"); got.Open != 1 || got.HasPods {
		t.Errorf("got %+v while the app falls asleep, want one open request and no pod", got)
	}
}

func TestRefusedClientTakesNoBuffer(t *testing.T) {
	f := start(t)
	f.setRoute("shop", `"service": "web"`)
	f.startService("web", echo)
	f.setAccess("web")

	got := f.sendRaw("POST / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 1000\r\n\r\n")
	f.check("a body that never comes", got, "403 | Clusterd-Error: access_denied")
}
