package etcdtest

import (
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// User is a user of an etcd with authentication.
type User struct{ Name, Password string }

// Root is the user with all permissions.
var Root = User{"root", "root's own"}

// Permission is a permission for all keys that begin with Prefix.
type Permission struct {
	Prefix string
	Type   clientv3.PermissionType
}

// PermitPrefix returns the permission that clusterd needs for its keys below a prefix, as documented
// in the guide.
func PermitPrefix(prefix string) Permission {
	return Permission{prefix + "/", clientv3.PermissionType(clientv3.PermReadWrite)}
}

// AddUser creates a user, and a role with the same name that has these permissions.
func AddUser(t testing.TB, client *clientv3.Client, user User, permissions ...Permission) {
	t.Helper()

	ctx := t.Context()

	apply(t, "the user exists", rpctypes.ErrUserAlreadyExist, func() (any, error) {
		return client.UserAdd(ctx, user.Name, user.Password)
	})
	apply(t, "the role exists", rpctypes.ErrRoleAlreadyExist, func() (any, error) {
		return client.RoleAdd(ctx, user.Name)
	})

	for _, permission := range permissions {
		end := clientv3.GetPrefixRangeEnd(permission.Prefix)

		apply(t, "the role has its permission", nil, func() (any, error) {
			return client.RoleGrantPermission(ctx, user.Name, permission.Prefix, end, permission.Type)
		})
	}

	apply(t, "the user has the role", nil, func() (any, error) {
		return client.UserGrantRole(ctx, user.Name, user.Name)
	})
}

// apply repeats a change until it succeeds, because etcd may elect a leader at any time on a busy machine.
// applied is the error that shows that an earlier attempt has succeeded, or nil.
func apply(t testing.TB, what string, applied error, change func() (any, error)) {
	t.Helper()

	testkit.EventuallyNoError(t, what, func() error {
		if _, err := change(); !errors.Is(err, applied) {
			return err
		}

		return nil
	})
}

// EnableAuth enables authentication, and returns a client for the root user.
func EnableAuth(t testing.TB, endpoints ...string) *clientv3.Client {
	t.Helper()
	return EnableAuthWith(t, clientv3.Config{Endpoints: endpoints})
}

// EnableAuthWith is EnableAuth with a client configuration, for example for TLS.
func EnableAuthWith(t testing.TB, conf clientv3.Config) *clientv3.Client {
	t.Helper()
	c := NewClient(t, conf)
	AddUser(t, c, Root)

	// This client has no user, so etcd refuses it with ErrUserEmpty once an earlier attempt has succeeded.
	apply(t, "authentication is enabled", rpctypes.ErrUserEmpty, func() (any, error) {
		return c.AuthEnable(t.Context())
	})

	conf.Username = Root.Name
	conf.Password = Root.Password

	return NewClient(t, conf)
}

// NewClient returns a client that is closed at the end of the test.
func NewClient(t testing.TB, conf clientv3.Config) *clientv3.Client {
	t.Helper()
	conf.Logger = zap.NewNop()

	c, err := clientv3.New(conf)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { _ = c.Close() })

	return c
}
