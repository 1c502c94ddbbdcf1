//go:build linux

package edge

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// upload is a POST request whose body the test writes.
type upload struct {
	*io.PipeWriter

	t        *testing.T
	response chan http.Header
}

// startUpload sends the headers of a request with the given length, or -1.
func (f *fixture) startUpload(path, contentType string, length int) upload {
	body, writer := io.Pipe()
	f.t.Cleanup(func() { writer.Close() })

	req := must(http.NewRequestWithContext(f.t.Context(), http.MethodPost, "https://shop.test"+path, body))
	req.ContentLength = int64(length)
	req.Header.Set("Content-Type", contentType)

	u := upload{PipeWriter: writer, t: f.t, response: make(chan http.Header, 1)}
	go func() { u.response <- flatten(f.client.Do(req)) }()

	return u
}

// finish sends the rest of the body, and returns the response.
func (u upload) finish(rest string) http.Header {
	_, _ = io.WriteString(u, rest)
	u.Close()

	return testkit.Receive(u.t, "the response arrives", u.response)
}

// newSynchronousPod returns a handler with one worker that, like WSGI, reads only a body with a length.
func newSynchronousPod() http.HandlerFunc {
	var worker sync.Mutex

	return func(w http.ResponseWriter, r *http.Request) {
		worker.Lock()
		defer worker.Unlock()

		body, _ := io.ReadAll(io.LimitReader(r.Body, max(r.ContentLength, 0)))
		if r.URL.Path == "/download" {
			body = []byte(large)
		}

		w.Header().Set("Content-Length", fmt.Sprint(len(body)))
		_, _ = w.Write(body)
	}
}

func withShortPause(p *Proxy) { p.streamPause = 20 * time.Millisecond }

func TestSlowUploadsOccupyNoWorker(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		f.startService("web", newSynchronousPod())

		text := large[:600_000] // needs a file
		for _, length := range []int{len(text), -1} {
			u := f.startUpload("/", "image/png", length)
			_, _ = io.WriteString(u, text[:500_000])
			f.expect("GET / -> 200", "GET / -> 200")
			f.check(fmt.Sprint("length ", length), u.finish(text[500_000:]), "200 | Body: "+text)
		}

		_, _ = io.WriteString(f.startUpload("/", "image/png", 1<<30), text)
		f.expect("GET / -> 200", "GET / -> 200")
	})
}

// uploadAndLeave sends a chunked body, and closes its side of the connection.
func (f *fixture) uploadAndLeave(body string) http.Header {
	const request = "PUT / HTTP/1.1\r\nHost: shop.test\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n"

	c := f.open(fmt.Sprintf(request, len(body), body))
	_ = c.(*net.TCPConn).CloseWrite()

	return flatten(http.ReadResponse(bufio.NewReader(c), nil))
}

func TestChunkedUploadOutlastsItsClient(t *testing.T) {
	p := newProxy(Config{})
	p.closeGrace = 2 * testkit.Timeout
	f := startProxy(t, p)
	f.setPaths("")
	f.startService("web", newSynchronousPod())
	f.check("the upload", f.uploadAndLeave(large[:100_000]), "200 | Body: "+large[:100_000])
}

func TestChunkedUploadEndsAfterItsGrace(t *testing.T) {
	p := newProxy(Config{})
	p.closeGrace = time.Millisecond
	f := startProxy(t, p)
	f.setPaths("")
	f.startService("web", func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		hang(w, r)
	})
	f.check("the upload", f.uploadAndLeave("a"), "499")
}

func TestOnlyPossibleStreamsEndTheBufferWithAPause(t *testing.T) {
	p := newProxy(Config{})
	p.streamPause = time.Millisecond
	f := startProxy(t, p)
	f.setPaths(`"/all": {"body": {"buffer": true}}, "/http1": {"protocol": "http1", "body": {"buffer": true}}`)
	f.startService("web", newSynchronousPod())

	for path, contentType := range map[string]string{
		"/form":  "multipart/form-data; boundary=x",
		"/json":  "application/json",
		"/all":   "image/png",
		"/http1": "application/grpc",
	} {
		u := f.startUpload(path, contentType, -1)
		_, _ = io.WriteString(u, "one ")
		time.Sleep(50 * p.streamPause)
		f.check(path, u.finish("two"), "200 | Body: one two")
	}
}

func TestStreamsAreNotDelayed(t *testing.T) {
	f := start(t)
	f.useProtocol(2)
	f.setPaths(`"/off": {"body": {"buffer": false}}, "/h2": {"protocol": "h2c"}, "/rpc": {"body": {"buffer": true}}`)
	f.startService("web", func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Connection", "close") })

	for path, contentType := range map[string]string{
		"/off": "application/json",
		"/h2":  "application/connect+proto",
		"/rpc": "application/grpc",
	} {
		f.check(path, testkit.Receive(t, "the pod answers", f.startUpload(path, contentType, -1).response), "200")
	}
}

func TestBodyLimit(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		f.setRoute("shop", `"service": "web", "defaults": {"body": {"max": "4"}},
			"paths": {"/stream": {"body": {"buffer": false}}, "/h2": {"protocol": "h2c"}}`)
		f.startService("web", echo)

		const refused = "413 | Clusterd-Error: body_too_large"
		for _, path := range []string{"/", "/stream", "/h2"} {
			f.expect("POST "+path+" | Body: four -> 200 | Body: four", "POST "+path+" | Body: seven -> "+refused)
			f.check(path, f.startUpload(path, "", -1).finish("four"), "200 | Body: four")
			f.check(path, f.startUpload(path, "", -1).finish("seven"), refused)
		}
	})
}

func TestExpectContinue(t *testing.T) {
	f := start(t)
	f.setPaths(`"/": {"body": {"max": "1Ki"}}`)
	f.startService("web", echo)

	const put = "PUT / HTTP/1.1\r\nHost: shop.test\r\nExpect: 100-continue\r\nContent-Length: "
	f.check("too large", f.sendRaw(put+"1025\r\n\r\n"), "413")

	c := f.open(put + "2\r\n\r\n")
	responses := bufio.NewReader(c)
	f.check("headers", flatten(http.ReadResponse(responses, nil)), "100")
	_, _ = io.WriteString(c, "hi")
	f.check("body", flatten(http.ReadResponse(responses, nil)), "200 | Body: hi")
}

func TestWithoutRoomForBuffers(t *testing.T) {
	p := newProxy(Config{})
	p.bodies = newBodyStore(Config{}, 0)
	f := startProxy(t, p)
	f.setPaths(`"/all": {"body": {"buffer": true}}`)
	f.startService("web", echo)

	text := large[:10_000]
	f.expect(
		"POST / | Body: "+text+" -> 200 | Body: "+text,
		"POST /all | Body: small -> 200 | Body: small",
		"POST /all | Body: "+text+" -> 503 | Clusterd-Error: buffer_full")
}

func TestTimeoutEndsABufferedUpload(t *testing.T) {
	f := start(t)
	f.setPaths(`"/": {"timeout": "10ms"}`)
	f.startService("web", echo)
	f.check("upload", f.sendRaw(rawGet+"Content-Length: 9\r\n\r\na"), "504 | Clusterd-Error: timeout")
}

func TestMirrorOutlivesItsRequest(t *testing.T) {
	f := start(t)
	f.setPaths(`"/": {"mirror": {"copy": 100}}`)
	f.startService("web", echo)

	answered := make(chan bool)
	copies := make(chan string, 1)
	f.startService("copy", func(_ http.ResponseWriter, r *http.Request) {
		<-answered

		body, _ := io.ReadAll(r.Body)
		copies <- string(body)
	})

	text := large[:maxMirrorBody]
	f.check("upload", f.startUpload("/", "", -1).finish(text), "200 | Body: "+text)
	close(answered)

	if got := testkit.Receive(t, "the mirror gets a copy", copies); got != text {
		t.Errorf("the mirror got %d bytes, want the same %d", len(got), len(text))
	}
}

// renewingListener answers the first data on its first connection with GOAWAY, without having processed a stream.
type renewingListener struct {
	net.Listener

	hasRenewed atomic.Bool
}

func (l *renewingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil || l.hasRenewed.Swap(true) {
		return c, err
	}

	go func() {
		defer c.Close()

		_, _ = io.CopyN(io.Discard, c, int64(len(http2.ClientPreface)))
		framer := http2.NewFramer(c, c)
		_ = framer.WriteSettings()

		for frame, err := framer.ReadFrame(); err == nil; frame, err = framer.ReadFrame() {
			if frame.Header().Type == http2.FrameData {
				_ = framer.WriteGoAway(0, http2.ErrCodeNo, nil)
			}
		}
	}()

	return l.Accept()
}

func TestRefusedStreamsAreSentAgain(t *testing.T) {
	f := start(t)
	f.useProtocol(2)
	f.setPaths(`"/h2": {"protocol": "h2c"}, "/off": {"protocol": "h2c", "body": {"buffer": false}}`)

	text := large[:600_000]
	for path, contentType := range map[string]string{"/h2": "application/json", "/off": "", "/rpc": "application/grpc"} {
		arrived := make(chan bool, 1)
		pod, _ := f.startPodOn(
			&renewingListener{Listener: listen()},
			path,
			func(w http.ResponseWriter, r *http.Request) {
				arrived <- true

				echo(w, r)
			},
		)
		f.setService("web", pod)

		u := f.startUpload(path, contentType, -1)
		_, _ = io.WriteString(u, text[:100])

		if path != "/h2" {
			testkit.Receive(t, "the stream arrives while its client is silent", arrived)
		}

		f.check(path, u.finish(text[100:]), "200 | Body: "+text)
	}
}

func TestSlowDownloadsOccupyNoWorker(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		f.startService("web", newSynchronousPod())

		resp, err := f.client.Get("https://shop.test/download")
		f.expect("GET / -> 200")
		f.check("download", flatten(resp, err), "200 | Body: "+large)
	}, func(p *Proxy) { p.readAheadDelay = time.Millisecond })
}

func TestDoubtfulFramingEndsTheConnection(t *testing.T) {
	f := start(t)
	f.setPaths(`"/closed": {"deny": ["127.0.0.1"]}`)
	f.startService("web", echo)

	const chunks = "Host: shop.test\r\nConnection: keep-alive\r\nTransfer-Encoding: chunked\r\n"
	for request, want := range map[string]int{
		"PUT / HTTP/1.1\r\n" + chunks + "Content-Length: 99\r\n\r\n1\r\na\r\n0\r\n\r\n": 1,
		"GET / HTTP/1.0\r\n" + chunks + "\r\n":                                          1,
		"GET /closed HTTP/1.0\r\n" + chunks + "\r\n":                                    1,
		rawGet + "Content-Length: 1\r\n\r\na":                                           2,
	} {
		got, _ := io.ReadAll(f.open(request + rawGet + "Connection: close\r\n\r\n"))
		if n := strings.Count(string(got), "\r\nDate: "); n != want {
			t.Errorf("%q: got %d responses, want %d", request, n, want)
		}
	}
}

func TestAbsoluteTargetWithoutPath(t *testing.T) {
	f := start(t)
	f.setPaths("")
	f.startService("web", echo)

	for target, want := range map[string]string{"http://shop.test?q": "200 | Got-Uri: /?q", "http:opaque": "400"} {
		f.check(target, f.sendRaw("GET "+target+" HTTP/1.1\r\nHost: shop.test\r\n\r\n"), want)
	}
}
