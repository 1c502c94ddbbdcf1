// Package streamtest has a server for tests, which sends a node the lines that the test gives it.
package streamtest

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream"
)

// Server answers the requests of one stream.
type Server struct {
	// Queries receives the query of each request: "" for a list. It is buffered, so that tests need not read it.
	Queries chan string

	chunks chan string
}

// New returns a server and its stream, which the caller runs.
func New() (*Server, *stream.Stream) {
	s := &Server{Queries: make(chan string, 100), chunks: make(chan string)}
	return s, stream.New(client.InProcess(s), "w1", hclog.NewNullLogger())
}

// Send waits for a request, and adds lines to its response. That of a list then ends.
func (s *Server) Send(lines ...string) { s.chunks <- strings.Join(lines, "\n") + "\n" }

// Break waits for a request, and ends its response.
func (s *Server) Break() { s.chunks <- "" }

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.Queries <- r.URL.RawQuery

	for {
		select {
		case <-r.Context().Done():
			return
		case chunk := <-s.chunks:
			_, err := io.WriteString(w, chunk)

			// As with a real server, only a watch stays open, and an error line ends it. An empty chunk is from Break.
			if err != nil || chunk == "" || chunk == Gone+"\n" || r.URL.RawQuery == "" {
				return
			}
		}
	}
}

// Gone is the line that makes a node list again.
const Gone = `{"type":"error","error":{"status":410}}`

// Bookmark returns the line that ends a batch.
func Bookmark(revision int) string { return fmt.Sprintf(`{"type":"bookmark","revision":%d}`, revision) }

// Put returns the line for an object that has only a name.
func Put(topic nodestream.Topic, name string) string { return Encode(topic, api.EventPut, named(name)) }

// Delete is Put for a deletion.
func Delete(topic nodestream.Topic, name string) string {
	return Encode(topic, api.EventDelete, named(name))
}

func named(name string) any { return map[string]any{"meta": api.Meta{Name: name}} }

// Encode returns the line for any object.
func Encode(topic nodestream.Topic, event api.EventType, object any) string {
	encoded, err := json.Marshal(object)
	if err != nil {
		panic(err)
	}

	return fmt.Sprintf(`%s%s","type":%q,"object":%s}`, nodestream.TopicPrefix, topic.Name, event, encoded)
}
