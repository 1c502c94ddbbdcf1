package inspect

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// recentEvents is how many past events `events --follow` prints first.
const recentEvents = 20

func (c commands) events() *cobra.Command {
	var follow, allNamespaces, warnings bool
	cmd := &cobra.Command{
		Use:   "events [[<kind>/]<name>]",
		Short: "List the events of a namespace or of one object, oldest first",
		Long: fmt.Sprintf(`List the events of a namespace or of one object, oldest first.

With --follow, the last %d events are printed, and then each new one.`, recentEvents),
		Example: `  clusterd events
  clusterd events --follow --all-namespaces
  clusterd events web
  clusterd events app/web
  clusterd events node/w2`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: c.CompleteObjects(),
		RunE: func(cmd *cobra.Command, args []string) error {
			q := cli.Query{Kind: api.EventRings, Namespace: c.Cluster.Namespace()}
			if allNamespaces {
				q.Namespace = ""
			}

			if len(args) > 0 {
				subject, err := c.FindOneObject(cmd, args)
				if err != nil {
					return err
				}

				events := api.EventsOf(api.Ref{
					Kind:      subject.Kind.Info().Name,
					Namespace: subject.Namespace,
					Name:      subject.Name,
				})
				q.Namespace = events.Namespace
				q.Name = events.Name
			}

			cl, err := c.Cluster.NewClient()
			if err != nil {
				return err
			}
			defer cl.Close()

			p := &eventPrinter{
				out:          output.EscapeControls(c.Out),
				errOut:       output.EscapeControls(c.Err),
				warningsOnly: warnings,
				printed:      map[string]printedEvent{},
			}
			if follow {
				p.limit = recentEvents
				return newWatcher(c.Env, cl, q, p.printChanges).run(cmd.Context())
			}

			objects, _, err := q.List(cmd.Context(), cl)
			if api.Is(err, api.NotFound) { // the object has no events
				return nil
			}

			if err != nil {
				return err
			}

			return p.print(objects)
		},
	}
	f := cmd.Flags()
	f.BoolVarP(&follow, "follow", "f", false, "print new events as they happen")
	f.BoolVarP(&allNamespaces, "all-namespaces", "A", false, "list the events of all namespaces")
	f.BoolVar(&warnings, "warnings", false, "list only warnings")

	return cmd
}

// eventPrinter prints each event once, and again when it has been repeated.
type eventPrinter struct {
	out, errOut  io.Writer
	warningsOnly bool
	limit        int // how many events the first call of print prints; 0 for all
	printed      map[string]printedEvent
}

type printedEvent struct {
	count int
	last  time.Time
}

func (p *eventPrinter) printChanges(changes ...change) error {
	var objects []json.RawMessage // printed together, so that events are in order of time
	for _, ch := range changes {
		if ch.Type == api.EventPut {
			objects = append(objects, ch.Object)
		}
	}

	return p.print(objects)
}

// print prints the new events in objects of kind Event, in order of time.
func (p *eventPrinter) print(objects []json.RawMessage) error {
	type line struct {
		subject api.Ref
		api.Event
	}

	var lines []line
	for _, raw := range objects {
		var o api.Events
		if err := json.Unmarshal(raw, &o); err != nil {
			return fmt.Errorf("decode events: %w", err)
		}

		for _, e := range o.Spec.Entries {
			key := strings.Join(
				[]string{o.Spec.Subject.String(), string(e.Reason), e.Message, e.First.String()}, "\x00",
			)
			state := printedEvent{e.Count, e.Last}
			if p.printed[key] == state || p.warningsOnly && !e.Warning {
				continue
			}

			p.printed[key] = state
			lines = append(lines, line{o.Spec.Subject, e})
		}
	}

	slices.SortStableFunc(lines, func(a, b line) int { return a.Last.Compare(b.Last) })

	if omitted := len(lines) - p.limit; p.limit > 0 && omitted > 0 {
		lines = lines[omitted:]
		fmt.Fprintf(p.errOut, "%d older events are not shown: list them without --follow\n", omitted)
	}

	p.limit = 0
	for _, e := range lines {
		mark := " "
		times := ""

		if e.Warning {
			mark = "!"
		}

		if e.Count > 1 {
			times = fmt.Sprintf(" (%d times)", e.Count)
		}

		_, err := fmt.Fprintf(p.out, "%s %s %-28s %-18s %s%s\n",
			e.Last.Local().Format("15:04:05"), mark, e.subject, e.Reason, e.Message, times)
		if err != nil {
			return err
		}
	}

	return nil
}
