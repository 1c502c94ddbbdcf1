package stream

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
)

// printRoute prints the access log of a route from all edges.
func (l *logPrinter) printRoute(ctx context.Context, name string) error {
	if l.opts.previous || l.opts.container != "" {
		return errors.New("a route has only its access log: omit --previous and --container")
	}

	edges, err := l.client.RouteEdges(ctx, l.namespace, name, 0)
	if err != nil {
		return err
	}

	nodes := edges.Serving
	for _, p := range slices.Concat(edges.Pending, edges.Failing) {
		nodes = append(nodes, p.Node)
	}

	failed := 0 // guarded by l.mu
	var wg sync.WaitGroup
	for _, node := range nodes {
		wg.Go(func() {
			if err := l.printLog(ctx, logSource{route: name, node: node}, "["+node+"] "); err != nil {
				l.mu.Lock()
				defer l.mu.Unlock()
				failed++
				l.printErrorLocked(err)
			}
		})
	}

	wg.Wait()

	if failed == len(nodes) {
		return fmt.Errorf("could not read the access log of any node: run clusterd why route/%s", name)
	}

	return nil
}
