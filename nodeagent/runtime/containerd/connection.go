//go:build linux

package containerd

import (
	"context"
	"time"

	client "github.com/containerd/containerd/v2/client"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// connectTimeout limits one attempt to connect to containerd.
	connectTimeout = 20 * time.Second
	// maxReconnectDelay is the longest backoff between two attempts.
	maxReconnectDelay = time.Second
	// shimTimeout is how long a shim on an overloaded node may take to report the state of a container.
	shimTimeout = 30 * time.Second
)

// getTaskMethod is the call that returns the state of a container's task.
const getTaskMethod = "/containerd.services.tasks.v1.Tasks/Get"

// newClient returns a client of the containerd at a socket. It connects with the first call.
func newClient(address string) (*client.Client, error) {
	params := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: connectTimeout}
	params.Backoff.MaxDelay = maxReconnectDelay

	options := []grpc.DialOption{grpc.WithConnectParams(params), grpc.WithChainUnaryInterceptor(retrySlowShim)}

	return client.New(address, client.WithDefaultNamespace(namespace), client.WithExtraDialOpts(options))
}

// retrySlowShim repeats a request for the state of a task until shimTimeout, because containerd waits only two
// seconds for the shim. A longer timeout in containerd would let one shim that hangs delay every list of tasks.
func retrySlowShim(
	ctx context.Context,
	method string,
	request, reply any,
	conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	deadline := time.Now().Add(shimTimeout)

	for {
		err := invoke(ctx, method, request, reply, conn, options...)

		isShimSlow := method == getTaskMethod && status.Code(err) == codes.DeadlineExceeded
		if !isShimSlow || ctx.Err() != nil || time.Now().After(deadline) {
			return err
		}
	}
}
