//go:build linux

package edge

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// beginUpload sends the headers of a POST, and returns a function that sends its body.
func beginUpload(f *fixture) (finish func() http.Header) {
	c := f.open(rawGet + "Expect: 100-continue\r\nContent-Length: 2\r\n\r\n")
	responses := bufio.NewReader(c)
	f.check("headers", flatten(http.ReadResponse(responses, nil)), "100")

	return func() http.Header {
		_, _ = io.WriteString(c, "hi")
		return flatten(http.ReadResponse(responses, nil))
	}
}

// waitingRequests begin a POST to the service web that has not picked a pod yet, and return how to get its response.
var waitingRequests = map[string]func(*fixture) (finish func() http.Header){
	"upload": func(f *fixture) func() http.Header {
		f.startService("web", echo)

		return beginUpload(f)
	},
	"held request": func(f *fixture) func() http.Header {
		f.setSleepingService("web")

		response := make(chan http.Header, 1)
		go func() { response <- f.send("POST / | Body: hi") }()

		f.waitForOpen("web", 1)

		return func() http.Header { return <-response }
	},
}

func TestWaitingRequestFollowsItsRouteUnlessProtectionsChange(t *testing.T) {
	const refused = "503 | Clusterd-Error: route_changed"

	setShop := func(fields string) func(*fixture) { return func(f *fixture) { f.setRoute("shop", fields) } }

	for name, test := range map[string]struct {
		change func(*fixture)
		want   string
	}{
		"another service": {setShop(`"service": "next"`), "200 | Pod: next | Body: hi"},
		"with a login":    {setShop(`"service": "next", "defaults": {"auth": {"basic_secret": "users"}}`), refused},
		"with a protected rule": {
			setShop(`"service": "next", "paths": {"/": {"exact": true, "allow": ["192.0.2.0/24"]}}`), refused,
		},
		"with access rules": {
			change: func(f *fixture) {
				f.setAccess("next")
				f.setRoute("shop", `"service": "next"`)
			},
			want: "403 | Clusterd-Error: access_denied",
		},
		"that trusts identity headers": {
			change: func(f *fixture) {
				f.setRoute("wiki", `"service": "next", "defaults": {"auth": {"service": "sso", "headers": ["X-User"]}}`)
				f.setRoute("shop", `"service": "next"`)
			},
			want: refused,
		},
		"whose service gets an app that trusts identity headers": {
			change: func(f *fixture) {
				f.setRoute("wiki", `"service": "next", "defaults": {"auth": {"service": "sso", "headers": ["X-User"]}}`)
				putService(&f.state, "web", f.startPod("next", echo))
				f.state.Endpoints[len(f.state.Endpoints)-1].Spec.Target.App = "next"
				f.proxy.Update(f.state)
			},
			want: refused,
		},
		"deleted": {
			change: func(f *fixture) {
				f.state.Routes = nil
				f.proxy.Update(f.state)
			},
			want: refused,
		},
	} {
		for kind, begin := range waitingRequests {
			t.Run(kind+"/"+name, func(t *testing.T) {
				f := start(t)
				f.setRoute("shop", `"service": "web"`)
				f.startService("next", echo)

				finish := begin(f)
				test.change(f)
				f.check("the response", finish(), test.want)
			})
		}
	}
}

func TestRequestFollowsItsRouteAfterItsLogin(t *testing.T) {
	const auth = `, "defaults": {"auth": {"service": "sso"}}`

	f := start(t)
	f.startService("web", echo)
	f.startService("next", echo)
	f.setRoute("shop", `"service": "web"`+auth)

	asked := make(chan bool, 1)
	busy, resume := context.WithCancel(t.Context())
	f.startService("sso", func(http.ResponseWriter, *http.Request) {
		asked <- true

		<-busy.Done()
	})

	defer f.expectLater(1, "GET / -> 200 | Pod: next")()
	defer resume()

	testkit.Receive(t, "the auth service is asked", asked)
	f.setRoute("shop", `"service": "next"`+auth)
}
