package pki

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// renewalName is the TLS server name of connections for renewals. Servers accept any certificate on them. They present
// the cross-signed chain back to their earlier CAs, so a node that has missed a rotation can verify them.
const renewalName = "renewal.clusterd.internal"

// RenewRequest is the body of POST /v1/renew. The client certificate of the connection names the node,
// and the handshake proves its key.
type RenewRequest struct {
	Machine

	CSR   string `json:"csr"`             // PEM
	Retry string `json:"retry,omitempty"` // secret that all attempts of this renewal have, see Seed
}

// HTTP statuses with which a server rejects a renewal because of another machine.
const (
	StatusSuperseded = http.StatusGone
	StatusContested  = http.StatusLocked
)

// The error of a renewal matches these if it has their status.
var (
	// ErrSuperseded means that the node has a newer key than this machine. That is final.
	ErrSuperseded = errors.New("the node has a newer key")
	// ErrContested means that another machine with the same key may still run as the node.
	ErrContested = errors.New("another machine may run as the node")
)

// renewal is the state of the renewals of an Identity.
//
// A certificate names the machine, by boot and address, for which it was issued. A machine that starts with the
// certificate of another one is not admitted, and may only renew it. Its first successful renewal admits it.
type renewal struct {
	machine  Machine       // see UseOn; zero means the machine in the certificate
	admitted chan struct{} // closed when the machine is admitted; nil if it was from the start

	wake        wait.Signal // notified when isDemanded or isRejected was set
	isDemanded  atomic.Bool
	isRejected  atomic.Bool
	isContested atomic.Bool

	mu   sync.Mutex // held during a renewal
	seed Seed       // secret from which the next key is derived; an identity with a directory keeps it there
}

// UseOn sets the machine that this process runs on. Call it before any other method. A certificate of another
// boot or address may be on a copied disk, so it is only used to ask for a new one.
func (id *Identity) UseOn(m Machine) {
	id.renewal.machine = m

	if !id.IsFor(m) {
		id.renewal.admitted = make(chan struct{})
	}
}

// IsFor reports whether the certificate was issued for a machine.
func (id *Identity) IsFor(m Machine) bool { return ReadCredential(id.Leaf()).Holder.Machine == m }

// isAdmitted reports whether this machine may use the certificate.
func (id *Identity) isAdmitted() bool {
	select {
	case <-id.renewal.admitted:
		return true
	default:
		return id.renewal.admitted == nil
	}
}

func (id *Identity) waitForAdmission(ctx context.Context) error {
	if id.isAdmitted() {
		return nil
	}

	select {
	case <-id.renewal.admitted:
		return nil
	case <-ctx.Done():
		return errors.New("the cluster has not admitted this boot of the machine yet")
	}
}

// RenewNow makes KeepRenewed replace the key.
func (id *Identity) RenewNow() {
	id.renewal.isDemanded.Store(true)
	id.renewal.wake.Notify()
}

// ReportRejected notifies KeepRenewed that a server and this machine did not accept each other. It then
// renews the certificate, unless it has done so within the last minute.
func (id *Identity) ReportRejected() {
	id.renewal.isRejected.Store(true)
	id.renewal.wake.Notify()
}

// IsContested reports whether the last attempt of KeepRenewed has failed with ErrContested.
// It is also true after ErrSuperseded.
func (id *Identity) IsContested() bool { return id.renewal.isContested.Load() }

// checkInterval is how often the certificate is compared with the clock. A timer would not notice
// that the clock was set, or that the machine was suspended.
const checkInterval = 15 * time.Second

// schedule is what KeepRenewed remembers about its last renewal.
type schedule struct {
	jitter    float64
	renewedAt time.Time
	skew      time.Duration // by which the clock was ahead of that of the issuer
}

// KeepRenewed renews the certificate until ctx is done: after about two thirds of its lifetime, when it is
// not valid by the clock or not for this machine, and after RenewNow and ReportRejected. Failures go
// to report, and are retried. Its only error matches ErrSuperseded.
func (id *Identity) KeepRenewed(ctx context.Context, renew func(context.Context) error, report func(error)) error {
	last := schedule{jitter: rand.Float64()}

	for id.waitUntilDue(ctx, last) {
		if err := id.retryRenewal(ctx, renew, report); err != nil {
			return err
		}

		last.renewedAt = time.Now()
		last.skew = id.now().Sub(IssuedAt(id.Leaf()))
	}

	return nil
}

// waitUntilDue waits until the certificate must be renewed. It returns false if ctx ends first.
func (id *Identity) waitUntilDue(ctx context.Context, last schedule) bool {
	for ctx.Err() == nil {
		leaf := id.Leaf()

		// Judge by the issuer's clock. With a wrong local one, each new certificate would be due at once.
		now := id.now().Add(-last.skew)
		left := computeRenewalTime(leaf, last.jitter).Sub(now)

		isDemanded := id.renewal.isDemanded.Swap(false)
		isRejected := id.renewal.isRejected.Swap(false) && time.Since(last.renewedAt) >= checkInterval

		if left <= 0 || now.Before(leaf.NotBefore) || isDemanded || isRejected || !id.isAdmitted() {
			return true
		}

		select {
		case <-ctx.Done():
		case <-id.renewal.wake:
		case <-time.After(min(left, checkInterval)):
		}
	}

	return false
}

// retryRenewal calls renew until it succeeds, ctx ends, or the node has a newer key.
func (id *Identity) retryRenewal(ctx context.Context, renew func(context.Context) error, report func(error)) error {
	backoff := wait.Backoff{Min: 500 * time.Millisecond, Max: 2 * time.Second, Jitter: 0.5}

	for {
		err := renew(ctx)
		if errors.Is(err, ErrSuperseded) {
			id.renewal.isContested.Store(true)
			return err
		}

		id.renewal.isContested.Store(errors.Is(err, ErrContested))

		if err == nil || ctx.Err() != nil {
			return nil
		}

		report(fmt.Errorf("renew the certificate of %s, valid until %s: %w",
			id.ID(), id.Leaf().NotAfter.Format(time.RFC3339), err))

		if backoff.Sleep(ctx) != nil {
			return nil
		}
	}
}

// computeRenewalTime returns two thirds of the lifetime of c plus up to a tenth by jitter
// in [0,1), so that nodes which joined together do not renew together.
func computeRenewalTime(c *x509.Certificate, jitter float64) time.Time {
	life := c.NotAfter.Sub(c.NotBefore)
	return c.NotBefore.Add(time.Duration(float64(life) * (2.0/3 + 0.1*jitter)))
}

// RenewAtAny calls Renew with the servers in random order until one decides. Only the leader does, and
// the others name all servers.
func RenewAtAny(ctx context.Context, servers []string, program string, id *Identity) (*JoinResponse, error) {
	var resp *JoinResponse

	// This function resolves no names, so it has no lookup error to pass on.
	_, err := tryAddresses(ctx, servers, nil, func(address string) (err error) {
		resp, err = Renew(ctx, address, program, id)
		return err
	})

	return resp, err
}

// renewTimeout limits a renewal at one server.
const renewTimeout = 15 * time.Second

// Renew gets a new certificate with a new key for id from the server at addr (host:port),
// and replaces the current one, which may have expired. See JoinRequest.Program for program. Its error
// wraps a *RejectedError if the server rejects the request.
func Renew(ctx context.Context, addr, program string, id *Identity) (*JoinResponse, error) {
	id.renewal.mu.Lock()
	defer id.renewal.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()

	key, req, err := id.prepareRenewal()
	if err != nil {
		return nil, fmt.Errorf("renew at %s: %w", addr, err)
	}

	var resp JoinResponse
	if err := post(ctx, id.Dial, id.renewalTLS(), "https://"+addr+"/v1/renew", program, req, &resp); err != nil {
		return nil, fmt.Errorf("renew at %s: %w", addr, err)
	}

	renewed := newIdentity()
	if err := renewed.install(key, []byte(resp.Certificate), []byte(resp.CA)); err != nil {
		return nil, fmt.Errorf("renew at %s: invalid response: %w", addr, err)
	}

	// With errNotSaved, as on a full disk, id uses the new certificate from memory. That is safe: the disk still has
	// the previous key and the seed, with which a restarted process repeats this renewal.
	if err := id.replace(renewed); err != nil && !errors.Is(err, errNotSaved) {
		return nil, err
	}

	id.renewal.seed = "" // the next renewal must derive another key
	if !id.isAdmitted() {
		close(id.renewal.admitted)
	}

	return &resp, nil
}

// prepareRenewal returns the next key, and the request for it. A machine that cannot write to its disk
// would lose a new key, so it keeps the current one, and can still report its problem.
func (id *Identity) prepareRenewal() (key *ecdsa.PrivateKey, req RenewRequest, err error) {
	current := ReadCredential(id.Leaf())
	req.Machine = cmp.Or(id.renewal.machine, current.Holder.Machine)
	key = id.current.Load().cert.PrivateKey.(*ecdsa.PrivateKey)

	// The new key is derived from a secret seed, so that a renewal whose response was lost can be repeated. The seed's
	// purpose names the current key, so all attempts to replace it share a seed, also after a restart (decision 59).
	if seed, err := id.ensureSeed("replace " + current.Key); err == nil {
		req.Retry = seed.deriveRetrySecret()

		key, err = seed.deriveKey(req.Machine)
		if err != nil {
			return nil, req, err
		}
	}

	csr, err := newRequest(key)
	req.CSR = string(csr)

	return key, req, err
}

func (id *Identity) ensureSeed(purpose string) (Seed, error) {
	id.mu.Lock()
	defer id.mu.Unlock()

	if id.dir == "" {
		id.renewal.seed = cmp.Or(id.renewal.seed, NewSeed())
		return id.renewal.seed, nil
	}

	// EnsureSeed overwrites the previous seed. Until the current key is saved, a restart needs that to derive it again.
	if err := id.ensureSaved(); err != nil {
		return "", err
	}

	return EnsureSeed(id.dir, purpose)
}

// renewalTLS returns the configuration for a renewal. It accepts a server whose authority descends from one
// that this machine trusts, whatever their clocks show.
func (id *Identity) renewalTLS() *tls.Config {
	s := id.current.Load()

	return &tls.Config{
		MinVersion:           tls.VersionTLS13,
		ServerName:           renewalName,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return s.cert, nil },
		InsecureSkipVerify:   true, // the standard verification needs a clock
		VerifyConnection: func(cs tls.ConnectionState) error {
			if !IsSignedBy(cs.PeerCertificates, s.ca) {
				return x509.UnknownAuthorityError{Cert: cs.PeerCertificates[0]}
			}

			return cs.PeerCertificates[0].VerifyHostname(ServerName) // certificates of nodes have no names
		},
	}
}

// Trusts reports whether this machine trusts the authority with a pin.
func (id *Identity) Trusts(pin string) bool { return checkPin(id.CA(), pin) == nil }
