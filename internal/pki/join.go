package pki

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

// JoinRequest is the body of POST /v1/join.
type JoinRequest struct {
	ID      string `json:"id"`             // of the join token
	Secret  string `json:"secret"`         // of the join token
	Role    Role   `json:"role,omitempty"` // default: node
	Name    string `json:"name"`
	Address string `json:"address"` // address of the node for its peers; host:port of the API for a server
	CSR     string `json:"csr"`     // PEM
	// Boot and MAC describe the machine of a node, see Machine.
	Boot string `json:"boot,omitempty"`
	MAC  string `json:"mac,omitempty"`
	// Retry is a secret that all attempts of this join have, see Seed.
	Retry string `json:"retry,omitempty"`
	// Labels of a new node. A node that already exists keeps its labels.
	Labels map[string]string `json:"labels,omitempty"`
	// Gossip and Peer are the addresses of a server's gossip and of its etcd member for the
	// other servers. Peer is empty if the server has no member, because the cluster uses an
	// external etcd.
	Gossip string `json:"gossip,omitempty"`
	Peer   string `json:"peer,omitempty"`
	Level  int    `json:"level,omitempty"` // highest cluster level that a server supports, see api.Level
	// Program is the name and version of the client, such as nodeagent/0.1.0. It is sent as
	// User-Agent, and recorded.
	Program string `json:"-"`
	// Seed must be the same if a join is repeated. Empty means a new one.
	Seed Seed `json:"-"`
	// Dial opens the connection. nil means TCP.
	Dial DialFunc `json:"-"`
}

// Machine returns the machine that joins.
func (r JoinRequest) Machine() Machine { return Machine{Boot: r.Boot, Address: r.Address, MAC: r.MAC} }

// DialFunc opens a connection.
type DialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// JoinResponse is the response of POST /v1/join, and of POST /v1/renew, which does not
// change Node.
type JoinResponse struct {
	Certificate string      `json:"certificate"` // PEM
	CA          string      `json:"ca"`          // PEM bundle
	GossipKeys  [][]byte    `json:"gossip_keys"` // base64 in JSON; the last one encrypts
	Node        JoinNode    `json:"node"`
	Cluster     JoinCluster `json:"cluster"`
	Servers     []string    `json:"servers"` // host:port of every API server
	Server      *JoinServer `json:"server,omitempty"`
}

// JoinServer has the data that only a joining server gets.
type JoinServer struct {
	Keys    json.RawMessage   `json:"keys"`              // all keys that servers share, including the CA's key
	Members map[string]string `json:"members,omitempty"` // of the store, with the new one: name to host:port
}

// JoinNode is the node that the join created.
type JoinNode struct {
	Name   string `json:"name"`
	Subnet string `json:"subnet"` // CIDR of its pods
	Pool   string `json:"pool,omitempty"`
}

// JoinCluster has the network ranges of the cluster.
type JoinCluster struct {
	PodsCIDR     string `json:"pods_cidr"`
	ServicesCIDR string `json:"services_cidr"`
}

// JoinResult is the new identity, with the response of the server.
type JoinResult struct {
	Identity *Identity // in memory; call Save to store it
	JoinResponse
}

// RejectedError means that the server rejected the request. A retry with the same token or
// certificate cannot help.
type RejectedError struct {
	Status int
	Detail string
}

func (e *RejectedError) Error() string { return fmt.Sprintf("rejected (%d): %s", e.Status, e.Detail) }

// Is reports whether target is the error for the status, such as ErrSuperseded.
func (e *RejectedError) Is(target error) bool {
	switch e.Status {
	case StatusSuperseded:
		return target == ErrSuperseded
	case StatusContested:
		return target == ErrContested
	}

	return false
}

// PinError means that the server belongs to another cluster.
type PinError struct{ Want, Have string }

func (e *PinError) Error() string {
	return fmt.Sprintf(
		"the server's CA does not match the token's pin: the token has %.16s…, the server has %.16s…: "+
			"check that the address and the token belong to the same cluster",
		e.Want, e.Have,
	)
}

// Join lets a machine join the cluster at the server addr (host:port). It sends the secret
// only after it has verified that the server's CA matches the pin of the token. Join sets
// ID, Secret, Retry and CSR of req.
//
// The error wraps a *PinError if the server belongs to another cluster, and a *RejectedError if it
// rejects the request. A retry can help only after other errors.
func Join(ctx context.Context, addr string, token JoinToken, req JoinRequest) (*JoinResult, error) {
	seed := cmp.Or(req.Seed, NewSeed())

	key, err := seed.deriveKey(req.Machine())
	if err != nil {
		return nil, err
	}

	csr, err := newRequest(key)
	if err != nil {
		return nil, err
	}

	req.Retry = seed.deriveRetrySecret()
	req.ID = token.ID
	req.Secret = token.Secret
	req.CSR = string(csr)

	var resp JoinResponse

	err = post(ctx, req.Dial, pinnedTLS(token.Pin), "https://"+addr+"/v1/join", req.Program, req, &resp)
	if err != nil {
		return nil, fmt.Errorf("join %s as %s: %w", addr, req.Name, err)
	}

	id, err := readIdentity(key, &resp, token.Pin)
	if err != nil {
		return nil, fmt.Errorf("join %s as %s: invalid response: %w", addr, req.Name, err)
	}

	return &JoinResult{Identity: id, JoinResponse: resp}, nil
}

// readIdentity returns the identity in the response to a join. Its CA must have the pin.
func readIdentity(key *ecdsa.PrivateKey, resp *JoinResponse, pin string) (*Identity, error) {
	if err := checkPin([]byte(resp.CA), pin); err != nil {
		return nil, err
	}

	id := newIdentity()

	return id, id.install(key, []byte(resp.Certificate), []byte(resp.CA))
}

// pinnedTLS returns the configuration of a client that has only a join token. It trusts
// only servers whose certificate chain contains the CA with this pin. The machine's clock may be wrong, so the chain is
// verified for the time at which the server's certificate was issued.
func pinnedTLS(want string) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		InsecureSkipVerify: true, // VerifyConnection is stricter than the standard verification
		VerifyConnection: func(cs tls.ConnectionState) error {
			ca := findPinned(cs.PeerCertificates, want)
			if ca == nil {
				return &PinError{Want: want, Have: hashPublicKey(cs.PeerCertificates[len(cs.PeerCertificates)-1])}
			}

			roots := x509.NewCertPool()
			roots.AddCert(ca)

			return verifyServer(cs, roots, IssuedAt(cs.PeerCertificates[0]))
		},
	}
}

// findPinned returns the certificate of the authority with this pin. It skips the first one, which is the server's own.
func findPinned(chain []*x509.Certificate, want string) *x509.Certificate {
	for _, c := range chain[1:] {
		if c.IsCA && hashPublicKey(c) == want {
			return c
		}
	}

	return nil
}

// checkPin returns an error unless one of the authorities in a PEM bundle has this pin.
func checkPin(bundle []byte, want string) error {
	have := "none"
	for _, der := range splitCerts(bundle) {
		c, err := x509.ParseCertificate(der)
		if err != nil {
			return fmt.Errorf("CA certificate: %w", err)
		}

		have = hashPublicKey(c)
		if have == want {
			return nil
		}
	}

	return &PinError{Want: want, Have: have}
}

// dialTimeout is how long a server may take to accept a connection.
const dialTimeout = 3 * time.Second

// post sends in as JSON, and decodes the response into out.
func post(ctx context.Context, dial DialFunc, conf *tls.Config, url, program string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return err
	}

	req.Header.Set("Content-Type", "application/json")

	if program != "" {
		req.Header.Set("User-Agent", program)
	}

	if dial == nil {
		dial = (&net.Dialer{Timeout: dialTimeout}).DialContext
	}

	transport := &http.Transport{DialContext: dial, TLSClientConfig: conf, TLSHandshakeTimeout: 10 * time.Second}
	defer transport.CloseIdleConnections()

	client := &http.Client{
		Transport: transport,
		// Do not follow redirects: the token's secret must not reach another server.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}

	resp, err := client.Do(req)
	if err != nil {
		// This only shortens the message: a PinError explains itself without the URL that *url.Error adds.
		if pinErr, ok := errors.AsType[*PinError](err); ok {
			return pinErr
		}

		return err
	}
	defer resp.Body.Close()

	answer, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	if err != nil {
		return err
	}

	if resp.StatusCode >= 300 {
		err := decodeProblem(resp.StatusCode, answer)

		// A server that cannot renew a certificate itself lists the servers to try instead.
		if servers := resp.Header.Values(HeaderServers); len(servers) > 0 {
			return &referralError{error: err, servers: servers}
		}

		return err
	}

	if err := json.Unmarshal(answer, out); err != nil {
		return fmt.Errorf("read the response: %w", err)
	}

	return nil
}

// decodeProblem returns the error for a response. It is a *RejectedError unless a retry can help.
func decodeProblem(status int, body []byte) error {
	var problem struct{ Title, Detail string }
	_ = json.Unmarshal(body, &problem) // a proxy may answer with other content

	detail := cmp.Or(problem.Detail, problem.Title, http.StatusText(status))
	if status >= 500 || status == http.StatusTooManyRequests {
		return fmt.Errorf("%d: %s", status, detail)
	}

	return &RejectedError{Status: status, Detail: detail}
}
