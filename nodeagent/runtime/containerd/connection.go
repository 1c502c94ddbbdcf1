//go:build linux

package containerd

import (
	"context"
	"time"

	tasks "github.com/containerd/containerd/api/services/tasks/v1"
	tasktypes "github.com/containerd/containerd/api/types/task"
	client "github.com/containerd/containerd/v2/client"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

const (
	// connectTimeout limits one attempt to connect to containerd.
	connectTimeout = 20 * time.Second
	// maxReconnectDelay is the longest backoff between two attempts.
	maxReconnectDelay = time.Second
	// shimTimeout is how long a shim on an overloaded node may take to report the state of a container.
	shimTimeout = 30 * time.Second
	// shimRetryDelay is the pause before that shim is asked again.
	shimRetryDelay = 50 * time.Millisecond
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
		if err == nil && isStateUnknown(reply) {
			err = status.Error(codes.DeadlineExceeded, "the shim has not reported the state of the task")
		}

		isShimSlow := method == getTaskMethod && status.Code(err) == codes.DeadlineExceeded
		if !isShimSlow || time.Now().After(deadline) {
			return err
		}

		if wait.Sleep(ctx, shimRetryDelay) != nil {
			return err
		}
	}
}

// isStateUnknown reports whether a reply has a task without a state. That is how containerd 1.6 reports a slow shim.
func isStateUnknown(reply any) bool {
	task, ok := reply.(*tasks.GetResponse)
	return ok && task.GetProcess().GetStatus() == tasktypes.Status_UNKNOWN
}
