package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/textfile"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/node"
)

func webhookCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "webhook",
		Short: "Send an HTTP request when a tag changes",
		Long: `Send an HTTP request when a tag changes. Each webhook gets its events in order and at
least once, also across restarts and changes of the leader. A push never waits for a
webhook. There are no events for pulls.`,
		Args: cli.NoArguments,
	}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(webhookAddCommand(), listCommand("List the webhooks", (*client.Client).Webhooks, printWebhooks),
		webhookStatusCommand(), webhookTestCommand(), webhookRemoveCommand())
	return c
}

func webhookAddCommand() *cobra.Command {
	var r remote
	var w admin.Webhook
	var authorities string
	var stdin, asJSON bool
	c := &cobra.Command{
		Use:   "add NAME",
		Short: "Add a webhook, or replace its settings",
		Long: `Add a webhook, or replace the settings of an existing one. A new webhook gets the
changes from now on; an existing one keeps its pending events. Omitted flags return to
their defaults, except that an omitted --url is kept, and an omitted secret is kept if
the URL is unchanged.

The secret and the URL are stored encrypted. Only the URL's host is shown again.`,
		Example: `  flotilla webhook add flux --url https://flux.example/hook/0d5c --secret-stdin < token
  flotilla webhook add keel --url http://keel:9300/v1/webhooks/registry --format distribution
  flotilla webhook add audit --url https://audit.example --repo 'team-a/**' --event untagged,deleted`,
		Args: cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) (err error) {
			w.Name = args[0]
			if authorities != "" {
				pem, err := textfile.ReadCertificates(authorities)
				if err != nil {
					return cli.NewUsageError(fmt.Errorf("--receiver-ca: %w", err))
				}
				w.CA = string(pem)
			}
			if stdin {
				if w.Secret, err = readWebhookSecret(c.InOrStdin()); err != nil {
					return err
				}
			}
			if w.Batch < 1 { // the API takes 0 for the default
				return cli.NewUsageError(fmt.Errorf("--batch must be at least 1, not %d", w.Batch))
			}
			if err := node.CheckWebhook(w); err != nil {
				return cli.NewUsageError(err)
			}
			done, err := r.Client().AddWebhook(c.Context(), w)
			if err != nil {
				return err
			}
			return cli.ReportChange(c, asJSON, done, "the webhook "+w.Name+" was saved; flotilla webhook test sends an event")
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	f := c.Flags()
	f.StringVar(&w.URL, "url", "", "URL of the receiver; required for a new webhook")
	f.BoolVar(&stdin, "secret-stdin", false, "read the key of the signature in X-Signature from standard input")
	f.StringVar(&w.SecretHeader, "secret-header", "", "also send the secret itself in this header, such as X-Webhook-Secret")
	f.StringVar(&authorities, "receiver-ca", "", "PEM file of CAs to trust for the receiver, in addition to the system's")
	f.StringSliceVar(&w.Repositories, "repo", nil, "pattern of repositories; may be repeated (default all)")
	f.StringSliceVar(&w.Tags, "tag", nil, "pattern of tags; may be repeated (default: all but those of signatures and other attachments)")
	f.StringSliceVar(&w.Events, "event", nil, "tagged, untagged or deleted; may be repeated (default tagged)")
	f.StringVar(&w.Format, "format", admin.FormatCloudEvents, "cloudevents or distribution")
	f.IntVar(&w.Batch, "batch", 1, "most events in one request, up to 256; the receiver must accept several")
	f.StringVar(&w.Registry, "registry", "", "host by which the receiver knows this registry (default: the nodes' --registry-name)")
	f.StringVar(&w.Zone, "zone", "", "zone that sends the requests (default: the leader's)")
	return c
}

// readWebhookSecret reads a webhook's secret and trims white space. It trims exactly as secretFrom does, so
// that a secret yields the same signature whichever way it is given.
func readWebhookSecret(in io.Reader) (string, error) {
	const maxInputSize = 16 << 10 // the node has a lower limit
	b, err := io.ReadAll(io.LimitReader(in, maxInputSize))
	if err != nil {
		return "", fmt.Errorf("read the secret: %w", err)
	}
	secret := strings.TrimSpace(string(textfile.Decode(b)))
	if secret == "" {
		return "", cli.NewUsageError(errors.New("--secret-stdin: standard input is empty"))
	}
	return secret, nil
}

func webhookRemoveCommand() *cobra.Command {
	return remover[admin.WebhookChange]{
		noun: "webhook",
		exists: func(mesh *client.Client, ctx context.Context, name string) (bool, error) {
			list, err := mesh.Webhooks(ctx)
			return slices.ContainsFunc(list.Webhooks, func(w admin.Webhook) bool { return w.Name == name }), err
		},
		send: (*client.Client).RemoveWebhook,
	}.buildCommand(&cobra.Command{Use: "remove NAME", Short: "Remove a webhook; its pending events are not sent", Args: cli.OneArgument("name")})
}

func webhookTestCommand() *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "test NAME",
		Short: "Send a test event, and show the receiver's answer",
		Long: `Send a test event from the node that sends the webhook's events. The command fails
(exit code 1) unless the receiver answers 2xx. If it does, a webhook that is disabled
or waits for a retry continues at once.`,
		Args: cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			result, err := r.Client().TestWebhook(c.Context(), args[0])
			if err != nil {
				return err
			}
			if err := cli.PrintResult(c, asJSON, result, printWebhookTest); err != nil || result.Delivered {
				return err
			}
			return fmt.Errorf("%s could not deliver the test event: %s", result.Node, result.Error)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

func printWebhookTest(out io.Writer, t admin.WebhookTest) error {
	if !t.Delivered {
		return nil
	}
	line := fmt.Sprintf("delivered by %s; the receiver answered %d", t.Node, t.Status)
	if t.Resumed {
		line += "; the webhook continues with its pending events"
	}
	_, err := fmt.Fprintln(out, line)
	return err
}

func printWebhooks(out io.Writer, list admin.WebhookList) error {
	if len(list.Webhooks) == 0 {
		_, err := fmt.Fprintln(out, "no webhooks")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tURL\tREPOSITORIES\tTAGS\tEVENTS\tFORMAT\tZONE")
	for _, h := range list.Webhooks {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", h.Name, h.URL, cmp.Or(strings.Join(h.Repositories, ","), "all"), cmp.Or(strings.Join(h.Tags, ","), "all"),
			cmp.Or(strings.Join(h.Events, ","), admin.EventTagged), cmp.Or(h.Format, admin.FormatCloudEvents), cmp.Or(h.Zone, "-"))
	}
	return w.Flush()
}

func webhookStatusCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "status",
		Short: "Show the pending events and failures of the webhooks",
		Long: `Show the pending events and failures of the webhooks. The numbers are up to ten
seconds old. The command fails (exit code 1) if a webhook is failing, stalled or
disabled, if one has lost events in the last hour, or if the leader is unreachable.`,
	}
	return reportCommand(c, (*client.Client).WebhookStatus, printWebhooksStatus, checkWebhooksHealthy)
}

func checkWebhooksHealthy(s admin.WebhooksStatus) error {
	if s.Degraded {
		return errors.New("the node cannot reach the leader, so this status may be stale")
	}
	n := 0
	for _, h := range s.Webhooks {
		if h.Problem != "" {
			n++
		}
	}
	if n > 0 {
		return fmt.Errorf("%d of %s with a problem", n, cli.Pluralize(len(s.Webhooks), "webhook"))
	}
	return nil
}

func printWebhooksStatus(out io.Writer, s admin.WebhooksStatus) error {
	if len(s.Webhooks) == 0 {
		_, err := fmt.Fprintln(out, "no webhooks")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tSTATE\tNODE\tPENDING\tDELIVERED\tSKIPPED\tMISSED\tLAST DELIVERY")
	for _, h := range s.Webhooks {
		pending, last := fmt.Sprint(h.Pending), "-"
		if h.Pending == admin.MaxPendingEvents {
			pending += "+"
		}
		if !h.LastDelivered.IsZero() {
			last = max(time.Since(h.LastDelivered), 0).Round(time.Second).String() + " ago"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%d\t%d\t%d\t%s\n", h.Name, h.State, cmp.Or(h.Node, "-"), pending, h.Delivered, h.Skipped, h.Missed, last)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	for _, h := range s.Webhooks {
		if h.Problem != "" {
			fmt.Fprintf(out, "%s: %s\n", h.Name, h.Problem)
		}
	}
	return nil
}
