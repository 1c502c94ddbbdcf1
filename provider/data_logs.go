package provider

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/datasource/schema"
	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// logsView has the last lines of the logs of an app's pods.
type logsView struct {
	Namespace string             `json:"namespace" doc:"Namespace of the app. Default: the provider's."`
	Pods      map[string]logView `json:"pods" doc:"The logs by name of their pod."`
}

type logView struct {
	Lines []string `json:"lines" doc:"Last lines of the container's log, oldest first."`
	Error string   `json:"error" doc:"Why there are no lines: the pod has not started, or its node does not respond."`
}

const (
	defaultTail = 20
	maxTail     = 1000
)

// newLogsData returns the data source clusterd_logs.
func newLogsData() datasource.DataSource {
	return &dataSource[logsView]{
		name: "logs",
		doc: "Reads the last lines of the logs of an app's pods. " +
			"The state will contain them, so do not read logs with secrets.",
		inputs: map[string]schema.Attribute{
			"app":       schema.StringAttribute{Required: true, MarkdownDescription: "Name of the app."},
			"namespace": inputNamespace,
			"container": schema.StringAttribute{
				Optional:            true,
				MarkdownDescription: "Name of the container. Default: the main container.",
			},
			"tail": schema.NumberAttribute{
				Optional:            true,
				MarkdownDescription: "Number of lines per pod, at most 1000. Default: `20`.",
			},
			"previous": schema.BoolAttribute{
				Optional:            true,
				MarkdownDescription: "Read the log of the container's previous run. Default: `false`.",
			},
		},
		read: readLogs,
	}
}

func readLogs(ctx context.Context, c *cluster, in hcl.Attributes, diags *diag.Diagnostics) *logsView {
	app, _ := in.GetString("app")
	view := &logsView{Namespace: c.getNamespace(in), Pods: map[string]logView{}}

	// Without this check, a misspelled app would look like one without pods.
	if _, err := client.Of(c.client, api.Apps).Get(ctx, view.Namespace, app); err != nil {
		diags.AddAttributeError(path.Root("app"), "Cannot read app "+view.Namespace+"/"+app, toSentence(err.Error()))
		return nil
	}

	tail := in.GetInt("tail", defaultTail)
	if tail < 0 || tail > maxTail {
		diags.AddAttributeError(path.Root("tail"), "Invalid tail",
			fmt.Sprintf("Must be between 0 and %d, got %d.", maxTail, tail))

		return nil
	}

	query := url.Values{"tail": {strconv.Itoa(tail)}}
	if container, ok := in.GetString("container"); ok {
		query.Set("container", container)
	}

	if in.GetBool("previous", false) {
		query.Set("previous", "true")
	}

	for _, p := range listAll(ctx, c, api.Pods, view.Namespace, client.By("app", app), diags) {
		lines, err := c.readLogLines(ctx, &p.Meta, query)
		log := logView{Lines: lines}
		if err != nil {
			log.Error = err.Error()
		}

		view.Pods[p.Meta.Name] = log
	}

	return view
}

func (c *cluster) readLogLines(ctx context.Context, pod *api.Meta, query url.Values) (lines []string, err error) {
	resp, err := c.client.Do(ctx, client.Request{
		Method: http.MethodGet,
		Path:   client.Path(api.Pods.Info(), pod.Namespace, pod.Name) + "/logs",
		Query:  query,
	})
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	scanner := bufio.NewScanner(resp.Body)
	scanner.Buffer(nil, 1<<20)

	for scanner.Scan() {
		// A container can print any bytes, but Terraform's strings must be UTF-8.
		lines = append(lines, strings.ToValidUTF8(scanner.Text(), "\u00b7"))
	}

	return slices.Clip(lines), scanner.Err()
}
