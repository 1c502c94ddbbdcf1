package stream_test

import (
	"bufio"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream/streamtest"
)

func TestMain(m *testing.M) { testkit.Main(m) }

func TestSubscribersGetWholeBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, objects := streamtest.New()
		pod := func(name string) string { return streamtest.Put(nodestream.Pods, name) }
		objects.Subscribe(nodestream.Routes) // a subscriber that hangs

		var got []string

		go stream.FollowAll(t.Context(), objects.Subscribe(nodestream.Pods), func(all []*api.Pod) {
			var names []string
			for _, p := range all {
				names = append(names, p.Meta.Name)
			}

			slices.Sort(names)
			got = append(got, strings.Join(names, ""))
		})
		go func() { _ = objects.Run(t.Context()) }()

		server.Send(pod("x")) // a list without its end
		server.Send(pod("a"), streamtest.Bookmark(4))
		server.Send(streamtest.Put(nodestream.Routes, "r"), streamtest.Bookmark(5))
		server.Send(pod("b"))
		server.Break()
		server.Send(pod("b"), pod("c"), streamtest.Delete(nodestream.Pods, "a"))
		server.Send(`{"topic":"newer","type":"put","object":1}`, `{"type":"newer"}`, streamtest.Bookmark(6))
		server.Send(streamtest.Gone) // the cluster was restored
		server.Send(pod("d"), streamtest.Bookmark(2))
		synctest.Wait()

		if want := []string{"a", "bc", "d"}; !slices.Equal(got, want) {
			t.Errorf("got the pods %q, want %q", got, want)
		}

		for i, want := range []string{"", "", "from=4&watch=true", "from=5&watch=true", "", "from=2&watch=true"} {
			if got := <-server.Queries; got != want {
				t.Errorf("request %d: got the query %q, want %q", i, got, want)
			}
		}
	})
}

func TestOnlyAServerThatWaitsGetsAcknowledgements(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var node stream.Acknowledger

		connect := func() net.Conn {
			server, agent := net.Pipe()
			go node.Serve(agent)

			t.Cleanup(func() { _ = server.Close() })

			return server
		}
		expect := func(server net.Conn, want string) {
			t.Helper()

			_ = server.SetReadDeadline(time.Now().Add(time.Second))
			if got, _ := bufio.NewReader(server).ReadString('\n'); strings.TrimSpace(got) != want {
				t.Errorf("got the report %q, want %q", got, want)
			}
		}
		apply := func(revision int64) { _ = node.ReportApplied(t.Context(), revision) }

		connect() // a server that hangs
		waiting, idle := connect(), connect()
		expect(waiting, "")

		apply(3)
		expect(waiting, `{"revision":3}`)
		expect(idle, `{"revision":3}`)

		apply(4)
		fmt.Fprintln(waiting, 5)
		expect(waiting, "")

		apply(6)
		expect(waiting, `{"revision":6}`)

		apply(7)
		expect(waiting, "")
		expect(idle, "")

		fmt.Fprintln(waiting, 7)
		expect(waiting, `{"revision":7}`)

		node.ReportPending([]string{"a"})
		expect(idle, `{"revision":7,"pending":["a"]}`)

		apply(2)
		expect(idle, `{"revision":2,"pending":["a"]}`)
	})
}

func FuzzDecodeEvent(f *testing.F) {
	f.Add(streamtest.Put(nodestream.Pods, "a"))
	f.Add(`{"topic":"pods","type":"put","object":null}`)
	f.Add(`{"topic":"pods","type":"put","object":null,"object":{}}`)

	f.Fuzz(func(t *testing.T, line string) {
		event, err := stream.DecodeEvent(nodestream.Pods, []byte(line))
		if pod, _ := event.Object.(*api.Pod); err == nil && pod == nil {
			t.Errorf("got %+v, want a pod or an error", event)
		}
	})
}

func TestUnreadableObjectNeverCountsAsDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, objects := streamtest.New()
		volume := func(name string) string { return streamtest.Put(nodestream.Volumes, name) }
		unreadable := func(event api.EventType) string {
			return streamtest.Encode(nodestream.Volumes, event, map[string]any{"meta": api.Meta{Name: "a"}, "spec": 1})
		}

		var volumes, routes int

		go stream.FollowAll(t.Context(), objects.Subscribe(nodestream.Volumes), func(all []*api.Volume) {
			volumes = len(all)
		})
		go stream.FollowAll(t.Context(), objects.Subscribe(nodestream.Routes), func(all []*api.Route) {
			routes = len(all)
		})
		go func() { _ = objects.Run(t.Context()) }()

		expect := func(when string, wantVolumes, wantRoutes int, isReported bool) {
			t.Helper()
			synctest.Wait()

			report := objects.DescribeUnreadable()
			if volumes != wantVolumes || routes != wantRoutes || (report != "") != isReported {
				t.Errorf("%s: got %d volumes, %d routes and the report %q, want %d, %d and a report: %t",
					when, volumes, routes, report, wantVolumes, wantRoutes, isReported)
			}
		}

		server.Send(volume("a"), streamtest.Bookmark(1))
		server.Send(unreadable(api.EventPut), volume("b"), streamtest.Bookmark(2))
		expect("in a watch", 2, 0, true)

		server.Break()
		server.Send(streamtest.Gone)
		server.Send(unreadable(api.EventPut), volume("b"), streamtest.Bookmark(3))
		server.Send(volume("c"), streamtest.Put(nodestream.Routes, "r"), streamtest.Bookmark(4))
		expect("in a list", 2, 1, true)

		server.Send(volume("a"), streamtest.Bookmark(5))
		time.Sleep(time.Minute)
		server.Send(volume("a"), volume("b"), volume("c"), streamtest.Bookmark(5))
		expect("readable again", 3, 0, false)

		server.Send(unreadable(api.EventDelete), streamtest.Bookmark(6))
		time.Sleep(time.Minute)
		server.Send(volume("b"), streamtest.Bookmark(6))
		expect("deleted", 1, 0, false)
	})
}
