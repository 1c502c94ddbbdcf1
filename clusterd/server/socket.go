package server

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
)

// SocketFile is the admin socket in the data directory. It gives access if all tokens are lost.
const SocketFile = "admin.sock"

// serveSocket serves the API to root of this machine without a token: root can read all keys
// anyway. The audit log has these requests as user:root@NAME, which no token can have as
// name. The server keeps running if the socket fails.
func (s *Server) serveSocket(ctx context.Context) error {
	path := filepath.Join(s.cfg.DataDir, SocketFile)

	listener, err := listenSocket(path)
	if err != nil {
		s.log.Warn("admin socket unavailable", "path", path, "error", err)
		<-ctx.Done()

		return nil
	}

	server := &http.Server{
		Handler:           s.api.InProcess(apiserver.Identity{Role: apiserver.RoleUser, Name: "root@" + s.cfg.Name}),
		ReadHeaderTimeout: headerTimeout,
		BaseContext:       func(net.Listener) context.Context { return ctx }, // ends watches
		ErrorLog:          s.log.Named("socket").StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
	}

	cancelClose := context.AfterFunc(ctx, func() { _ = server.Close() })
	defer cancelClose()

	if err := server.Serve(rootListener{listener, s.log}); !errors.Is(err, http.ErrServerClosed) {
		return err
	}

	return nil
}

// listenSocket listens on a Unix socket. It replaces the socket of a previous run.
func listenSocket(path string) (*net.UnixListener, error) {
	if info, err := os.Lstat(path); err == nil && info.Mode()&fs.ModeSocket != 0 {
		if err := os.Remove(path); err != nil {
			return nil, err
		}
	}

	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return nil, err
	}

	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(err, listener.Close())
	}

	return listener, nil
}

// rootListener accepts only connections of root and of the user that the server runs as. It
// does not rely on the mode of the socket file, which somebody may have changed.
type rootListener struct {
	*net.UnixListener
	log hclog.Logger
}

// Accept implements net.Listener.
func (l rootListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.AcceptUnix()
		if err != nil {
			return nil, err
		}

		uid, err := getPeerUID(conn)
		if err == nil && !isTrusted(uid, os.Geteuid()) {
			err = fmt.Errorf("user %d is not root", uid)
		}

		if err == nil {
			return conn, nil
		}

		l.log.Warn("connection to the admin socket rejected", "error", err)
		_ = conn.Close()
	}
}

// isTrusted reports whether a process of user uid has all permissions on a server that runs as
// user serverUID.
func isTrusted(uid uint32, serverUID int) bool { return uid == 0 || int64(uid) == int64(serverUID) }
