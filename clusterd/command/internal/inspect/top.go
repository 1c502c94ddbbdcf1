package inspect

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func (c commands) newTopCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "top", Short: "Show the CPU and memory usage of pods and nodes"}
	cmd.AddCommand(c.newTopPodsCommand(), c.newTopNodesCommand())

	return cmd
}

func (c commands) newTopPodsCommand() *cobra.Command {
	var allNamespaces bool

	cmd := &cobra.Command{
		Use:   "pods",
		Short: "Show the CPU and memory usage of pods, the highest CPU usage first",
		Long: `Show the CPU and memory usage of pods, the highest CPU usage first.

The columns OF show the usage in percent of what the pod requests, without init
containers that have ended.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			namespace := c.Cluster.Namespace()
			if allNamespaces {
				namespace = ""
			}

			return c.printPodUsage(cmd.Context(), namespace)
		},
	}

	cmd.Flags().BoolVarP(&allNamespaces, "all-namespaces", "A", false, "show the pods of all namespaces")

	return cmd
}

// printPodUsage prints what the pods of a namespace use, or all pods if it is empty.
func (c commands) printPodUsage(ctx context.Context, namespace string) error {
	cl, err := c.Cluster.NewClient()
	if err != nil {
		return err
	}
	defer cl.Close()

	answer, err := c.getUsage(ctx, cl, namespace)
	if err != nil {
		return err
	}

	pods, _, err := client.Of(cl, api.Pods).List(ctx, namespace, nil)
	if err != nil {
		return err
	}

	byUID := map[string]*api.Pod{}
	for _, pod := range pods {
		byUID[pod.Meta.UID] = pod
	}

	slices.SortStableFunc(answer.Items, func(a, b api.PodUsage) int { return cmp.Compare(b.CPU, a.CPU) })

	table := output.Table{Header: []string{"NAMESPACE", "NAME", "NODE", "CPU", "OF", "MEMORY", "OF"}}

	for _, used := range answer.Items {
		pod := byUID[used.UID]
		if pod == nil {
			continue
		}

		cpu, memory := pod.Spec.RunningRequests()
		if pod.Status.Reason == api.ReasonInitializing {
			cpu, memory = pod.Spec.Requests()
		}

		row := []string{used.Namespace, used.Pod, used.Node}
		row = append(row, formatUsage(used.CPU, cpu, used.Memory, memory)...)
		table.AddRow(row...)
	}

	return table.Print(output.EscapeControls(c.Out))
}

func (c commands) newTopNodesCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "nodes",
		Short: "Show the CPU and memory usage of the pods on each node",
		Long: `Show the CPU and memory usage of the pods on each node.

The columns OF show the usage in percent of what the node can allocate to pods.`,
		Args: cobra.NoArgs,
		RunE: c.RunWithClient(c.printNodeUsage),
	}
}

func (c commands) printNodeUsage(ctx context.Context, cl *client.Client, _ []string) error {
	usage, err := c.getUsage(ctx, cl, "")
	if err != nil {
		return err
	}

	nodes, _, err := client.Of(cl, api.Nodes).List(ctx, "", nil)
	if err != nil {
		return err
	}

	table := output.Table{Header: []string{"NAME", "PODS", "CPU", "OF", "MEMORY", "OF"}}
	for _, node := range nodes {
		table.AddRow(formatNodeUsage(node, usage)...)
	}

	return table.Print(output.EscapeControls(c.Out))
}

// formatNodeUsage returns the row of a node. A node that did not answer may have pods, so it gets no zeros.
func formatNodeUsage(node *api.Node, usage api.UsageAnswer) []string {
	if slices.Contains(usage.Unreachable, node.Meta.Name) {
		return []string{node.Meta.Name, "-", "-", "-", "-", "-"}
	}

	var pods, cpu, memory int64

	for _, used := range usage.Items {
		if used.Node == node.Meta.Name {
			pods++
			cpu += used.CPU
			memory += used.Memory
		}
	}

	total := node.Status.Allocatable
	row := []string{node.Meta.Name, fmt.Sprint(pods)}

	return append(row, formatUsage(cpu, total.CPU.Milli(), memory, total.Memory.Bytes())...)
}

// getUsage returns what the pods of a namespace use, or all pods if it is empty. It
// prints a warning about nodes that did not answer.
func (c commands) getUsage(ctx context.Context, cl *client.Client, namespace string) (api.UsageAnswer, error) {
	q := url.Values{}
	if namespace != "" {
		q.Set("namespace", namespace)
	}

	var answer api.UsageAnswer
	if err := cl.Call(ctx, http.MethodGet, "/v1/usage", q, nil, &answer); err != nil {
		return answer, err
	}

	if len(answer.Unreachable) > 0 {
		fmt.Fprintf(output.EscapeControls(c.Err),
			"pods of these nodes are missing, because the nodes did not answer: %s\n",
			strings.Join(answer.Unreachable, ", "))
	}

	return answer, nil
}

// formatUsage returns the cells for CPU in millicores and memory in bytes, each with its
// percentage of a total.
func formatUsage(cpu, totalCPU, memory, totalMemory int64) []string {
	percent := func(used, total int64) string {
		if total == 0 {
			return "-"
		}

		return fmt.Sprintf("%d%%", used*100/total)
	}

	return []string{
		fmt.Sprintf("%dm", cpu),
		percent(cpu, totalCPU),
		fmt.Sprintf("%dMi", memory>>20),
		percent(memory, totalMemory),
	}
}
