package pki

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/hostport"
)

// TryServers calls try with each IP address of the servers (host:port), until one succeeds or returns a
// *RejectedError. It returns that address. The error is a *PinError only if all servers belong to other clusters.
func TryServers(ctx context.Context, servers []string, try func(address string) error) (string, error) {
	addresses, err := hostport.ResolveAll(ctx, servers)

	return tryAddresses(ctx, addresses, err, try)
}

// tryAddresses is TryServers for resolved addresses. transient is the error of their lookup, or nil. It also tries the
// servers that others refer to.
func tryAddresses(ctx context.Context, addresses []string, transient error, try func(string) error) (string, error) {
	addresses = slices.Clone(addresses)
	foreign := errors.New("there is no address of a server")

	for i := 0; i < len(addresses); i++ {
		// In a fixed order, a server that hangs would take all the time of each call.
		next := i + rand.N(len(addresses)-i)
		addresses[i], addresses[next] = addresses[next], addresses[i]

		err := try(addresses[i])
		if _, isRejected := errors.AsType[*RejectedError](err); err == nil || isRejected {
			return addresses[i], err
		}

		if ctx.Err() != nil {
			return addresses[i], errors.Join(transient, err)
		}

		if _, isForeign := errors.AsType[*PinError](err); isForeign {
			foreign = err
		} else {
			transient = errors.Join(transient, err)
		}

		addresses = addReferred(addresses, err)
	}

	// Callers give up after a *PinError, so it must not hide a failure that a retry could overcome.
	if transient != nil {
		return "", transient
	}

	return "", foreign
}

// HeaderServers has host:port of each server, in the response of one that cannot renew a certificate itself.
const HeaderServers = "Clusterd-Servers"

// referralError is the error of a response with HeaderServers.
type referralError struct {
	error

	servers []string
}

func (e *referralError) Unwrap() error { return e.error }

// addReferred returns servers, followed by the others that an error refers to.
func addReferred(servers []string, err error) []string {
	referral, ok := errors.AsType[*referralError](err)
	if !ok {
		return servers
	}

	all := slices.Clone(servers)
	for _, address := range referral.servers {
		if !slices.Contains(all, address) {
			all = append(all, address)
		}
	}

	return all
}
