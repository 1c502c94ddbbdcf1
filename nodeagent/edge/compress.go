//go:build linux

package edge

import (
	"mime"
	"net/http"
	"regexp"
	"strings"
	"sync"

	"github.com/klauspost/compress/gzhttp"
	"golang.org/x/net/http/httpguts"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// tagSuffix marks the entity tags that the edge has made weak, so that it can restore them. Tags that a pod has made
// weak itself must reach it as they are.
const tagSuffix = `-clusterd"`

var weakenedTagRE = regexp.MustCompile(`(?:W/)?("[^"]*)` + tagSuffix)

// loadCompressor returns the middleware for gzip and zstd. shouldCompress has chosen the types already.
var loadCompressor = sync.OnceValue(func() func(http.Handler) http.HandlerFunc {
	// The options are valid.
	wrap, _ := gzhttp.NewWrapper(gzhttp.ContentTypeFilter(gzhttp.CompressAllContentTypeFilter))
	return wrap
})

// shouldCompress reports whether a response is compressed for clients that accept that.
func (r *rule) shouldCompress(in *http.Request, resp *http.Response) bool {
	// In HTTP/1.0, a response without a length could be cut unnoticed.
	if !api.Deref(r.Compress) || !in.ProtoAtLeast(1, 1) {
		return false
	}

	isSmall := 0 <= resp.ContentLength && resp.ContentLength < gzhttp.DefaultMinSize

	// The offsets of a range refer to the pod's bytes, and no-transform forbids proxies to recode (RFC 9111, 5.2.2.6).
	isRange := in.Header["Range"] != nil || resp.StatusCode == http.StatusPartialContent
	isFixed := resp.Header["Content-Encoding"] != nil ||
		httpguts.HeaderValuesContainsToken(resp.Header["Cache-Control"], "no-transform")

	return !isSmall && !isRange && !isFixed && isText(resp.Header.Get("Content-Type"))
}

// isText reports whether a content type is worth compressing. Server-sent events are not, because each must reach the
// client at once. The RPC protocols gRPC and Connect have their own compression for each message.
func isText(contentType string) bool {
	mediaType, _, _ := mime.ParseMediaType(contentType)
	kind, subtype, _ := strings.Cut(mediaType, "/")

	switch {
	case subtype == "event-stream", strings.HasPrefix(subtype, "grpc"), strings.HasPrefix(subtype, "connect+"):
		return false
	case kind == "text", strings.HasSuffix(subtype, "+json"), strings.HasSuffix(subtype, "+xml"):
		return true
	}

	switch subtype {
	case "json", "xml", "yaml", "javascript", "x-javascript", "wasm":
		return true
	}

	return false
}

// compressResponse is copyResponse with compression. An encoder takes about 1 MiB until the client has
// read the response, so responses beyond the namespace's share of them stay as they are.
func (w *response) compressResponse(resp *http.Response) (err error) {
	hasSlot := w.proxy.encoders.Acquire(w.match.route.namespace, namespaceShare)
	if !hasSlot {
		return w.copyResponse(resp)
	}

	defer w.proxy.encoders.Release(w.match.route.namespace)

	// gzhttp is a middleware, so the copy runs as its handler. Meanwhile w writes to the encoder, the encoder to wire,
	// and wire to the client.
	wire := &encodedWriter{ResponseWriter: w.out, control: w.control}
	vary := w.out.Header()["Vary"]
	copyResponse := func(encoder http.ResponseWriter, _ *http.Request) {
		encoder.Header()["Vary"] = vary // gzhttp adds Accept-Encoding even if it is there
		w.out = encoder
		w.control = *http.NewResponseController(encoder)
		err = w.copyResponse(resp)

		_ = w.write(nil) // sets the deadline for the encoder's last write
	}
	loadCompressor()(http.HandlerFunc(copyResponse)).ServeHTTP(wire, w.req.in)

	w.out = wire.ResponseWriter
	w.control = wire.control
	w.bytes = wire.bytes

	return err
}

func varyByEncoding(header http.Header) {
	if !httpguts.HeaderValuesContainsToken(header["Vary"], "Accept-Encoding") {
		header.Add("Vary", "Accept-Encoding")
	}
}

// weakenTag changes the entity tag of a compressed response, because a strong one promises the same bytes.
func weakenTag(header http.Header) {
	tag := header.Get("Etag")
	if len(tag) > 1 && strings.HasPrefix(tag, `"`) && strings.HasSuffix(tag, `"`) {
		header.Set("Etag", "W/"+tag[:len(tag)-1]+tagSuffix)
	}
}

// restoreTags undoes weakenTag in the conditions of a request, and reports whether it has changed any. A weak tag would
// fail each If-Match, and the If-None-Match of pods that compare strings. If-Range is left to fail on purpose: the
// client has compressed bytes, which an uncompressed range cannot continue.
func (r *rule) restoreTags(header http.Header) (isChanged bool) {
	if !api.Deref(r.Compress) {
		return false
	}

	for _, name := range []string{"If-Match", "If-None-Match"} {
		for i, tags := range header[name] {
			if strings.Contains(tags, tagSuffix) {
				header[name][i] = weakenedTagRE.ReplaceAllString(tags, `$1"`)
				isChanged = true
			}
		}
	}

	return isChanged
}

// encodedWriter is below the encoder. It sees the final headers, and counts the bytes that are sent.
type encodedWriter struct {
	http.ResponseWriter

	control http.ResponseController
	bytes   int64
}

func (w *encodedWriter) WriteHeader(status int) {
	header := w.Header()

	varyByEncoding(header)

	if header["Content-Encoding"] != nil {
		weakenTag(header)
	}

	w.ResponseWriter.WriteHeader(status)
}

func (w *encodedWriter) Write(p []byte) (int, error) {
	n, err := w.ResponseWriter.Write(p)
	w.bytes += int64(n)

	return n, err
}

// Flush has no result, as gzhttp wants it. After an error, the next write fails.
func (w *encodedWriter) Flush() { _ = w.control.Flush() }

func (w *encodedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
