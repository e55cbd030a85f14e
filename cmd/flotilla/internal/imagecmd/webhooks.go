package imagecmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/internal/textfile"
	"github.com/flotilla-registry/flotilla/node"
)

// WebhookCommand builds the command "webhook".
func WebhookCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "webhook",
		Short: "Send an HTTP request when a tag changes",
		Long: `Send an HTTP request when a tag changes. Each webhook gets its events in order and at
least once, also across restarts and changes of the leader. An event that the receiver
keeps refusing is skipped, and flotilla webhook replay sends it again. A push never waits
for a webhook. There are no events for pulls.`,
		Args: cli.NoArguments,
	}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(webhookAddCommand(), webhookSetCommand(), frame.ListCommand("List the webhooks", (*client.Client).Webhooks, printWebhooks),
		webhookStatusCommand(), webhookTestCommand(), webhookReplayCommand(), webhookRemoveCommand())
	return c
}

// webhookFlags are the flags of webhook add and webhook set.
type webhookFlags struct {
	admin.Webhook
	caFile        string
	readsSecret   bool
	removesSecret bool
}

func (w *webhookFlags) add(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&w.URL, "url", "", "URL of the receiver")
	f.BoolVar(&w.readsSecret, "secret-stdin", false, "read the key of the signature in X-Signature from standard input")
	f.BoolVar(&w.removesSecret, "no-secret", false, "remove the secret, so that requests are not signed")
	f.StringVar(&w.SecretHeader, "secret-header", "", "also send the secret itself in this header, such as X-Webhook-Secret")
	f.StringVar(&w.caFile, "receiver-ca", "", "PEM file of CAs to trust for the receiver, in addition to the system's")
	f.StringSliceVar(&w.Repositories, "repo", nil, "pattern of repositories; may be repeated (default all)")
	cli.MarkRepositoryFlag(c, "repo")
	f.StringSliceVar(&w.Tags, "tag", nil, "pattern of tags; may be repeated (default: all but those of signatures and other attachments)")
	f.StringSliceVar(&w.Events, "event", nil, "tagged, untagged or deleted; may be repeated (default tagged)")
	f.BoolVar(&w.SkipCopies, "skip-copies", false, "leave out old tags that are restored, put back, or copied by the first run of a sync")
	f.StringVar(&w.Format, "format", admin.FormatCloudEvents, "cloudevents or distribution")
	f.StringVar(&w.ContentType, "content-type", "", "application/json, for a receiver that parses only that (default: the format's own)")
	f.IntVar(&w.Batch, "batch", 1, "maximum number of events in one request, up to 256; the receiver must accept several")
	f.StringVar(&w.Registry, "registry", "", "host by which the receiver knows this registry (default: the nodes' --registry-name)")
	f.StringVar(&w.Zone, "zone", "", "zone that sends the requests (default: the leader's)")
}

// read returns the webhook that the flags and the arguments of c describe, once it has checked them.
func (w *webhookFlags) read(c *cobra.Command) (hook admin.Webhook, err error) {
	hook = w.Webhook
	hook.Name = c.Flags().Arg(0)
	if hook.CA, err = frame.ReadCertificatesFlag("receiver-ca", w.caFile); err != nil {
		return hook, err
	}
	if w.readsSecret {
		if hook.Secret, err = readWebhookSecret(c.InOrStdin()); err != nil {
			return hook, err
		}
	}
	if err := node.CheckWebhook(hook); err != nil {
		return hook, cli.NewUsageError(err)
	}
	return hook, nil
}

// toEdit converts the flags that were given to c to the changes for a webhook.
func (w *webhookFlags) toEdit(c *cobra.Command) (edit admin.WebhookEdit, _ error) {
	if w.removesSecret && w.readsSecret {
		return edit, cli.NewUsageError(errors.New("give either --secret-stdin or --no-secret"))
	}
	hook, err := w.read(c)
	if err != nil {
		return edit, err
	}

	edit = admin.WebhookEdit{
		URL:          frame.IfGiven(c, "url", hook.URL),
		SecretHeader: frame.IfGiven(c, "secret-header", hook.SecretHeader),
		CA:           frame.IfGiven(c, "receiver-ca", hook.CA),
		Repositories: frame.ListIfGiven(c, "repo", hook.Repositories),
		Tags:         frame.ListIfGiven(c, "tag", hook.Tags),
		Events:       frame.ListIfGiven(c, "event", hook.Events),
		Format:       frame.IfGiven(c, "format", hook.Format),
		ContentType:  frame.IfGiven(c, "content-type", hook.ContentType),
		Batch:        frame.IfGiven(c, "batch", hook.Batch),
		Registry:     frame.IfGiven(c, "registry", hook.Registry),
		Zone:         frame.IfGiven(c, "zone", hook.Zone),
		SkipCopies:   frame.IfGiven(c, "skip-copies", hook.SkipCopies),
	}
	if w.removesSecret || w.readsSecret {
		edit.Secret = &hook.Secret
	}
	return edit, nil
}

func webhookSetCommand() *cobra.Command {
	var flags webhookFlags
	c := &cobra.Command{
		Use:   "set NAME",
		Short: "Change some settings of a webhook, and keep the others",
		Long: "Change some settings of a webhook. It keeps its pending events.\n\n" + frame.EditHelp + `

The stored secret is kept. It is never used for another server, so a --url with another
scheme or host needs --secret-stdin or --no-secret.`,
		Example: `  flotilla webhook set flux --secret-stdin < token
  flotilla webhook set audit --content-type application/json`,
		Args: cli.OneArgument("name"),
	}
	flags.add(c)
	return frame.Editor[admin.WebhookEdit]{Read: flags.toEdit, Send: (*client.Client).EditWebhook}.BuildCommand(c)
}

func webhookAddCommand() *cobra.Command {
	var r cli.Remote
	var flags webhookFlags
	var asJSON bool
	var confirm cli.Confirmation
	c := &cobra.Command{
		Use:   "add NAME",
		Short: "Add a webhook, or change its settings",
		Long: `Add a webhook, or change an existing one as flotilla webhook set does. A new webhook gets
the changes from now on; an existing one keeps its pending events.

` + frame.AddHelp + `

The secret and the URL are stored encrypted. Only the URL's host is shown again.`,
		Example: `  flotilla webhook add flux --url https://flux.example/hook/0d5c --secret-stdin < token
  flotilla webhook add keel --url http://keel:9300/v1/webhooks/registry --format distribution
  flotilla webhook add audit --url https://audit.example --repo 'team-a/**' --event untagged,deleted`,
		Args: cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			if flags.Batch < 1 { // the API takes 0 for the default
				return cli.NewUsageError(fmt.Errorf("--batch must be at least 1, not %d", flags.Batch))
			}

			name := args[0]
			edit, err := flags.toEdit(c)
			if err != nil {
				return err
			}
			done, err := cli.Proposal[admin.WebhookChange]{
				Preview: "The webhook " + name + " would be saved.",
				Send: func(mesh *client.Client) (admin.WebhookChange, error) {
					return mesh.AddOrEditWebhook(c.Context(), name, edit)
				},
			}.Submit(c, confirm, asJSON)
			if err != nil {
				return err
			}
			return cli.ReportChange(c, asJSON, done, "the webhook "+name+" was saved; flotilla webhook test sends an event")
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	confirm.AddFlags(c, cli.UnusedYesUsage)
	flags.add(c)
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

	text, err := textfile.Decode(b)
	if err != nil {
		return "", cli.NewUsageError(fmt.Errorf("--secret-stdin: standard input %w", err))
	}

	secret := strings.TrimSpace(string(text))
	if secret == "" {
		return "", cli.NewUsageError(errors.New("--secret-stdin: standard input is empty"))
	}
	return secret, nil
}

func webhookRemoveCommand() *cobra.Command {
	return frame.Remover[admin.WebhookChange]{
		Noun: "webhook",
		Send: (*client.Client).RemoveWebhook,
	}.BuildCommand(&cobra.Command{Use: "remove NAME", Short: "Remove a webhook; its pending events are not sent", Args: cli.OneArgument("name")})
}

func webhookReplayCommand() *cobra.Command {
	var r cli.Remote
	var replay admin.WebhookReplay
	var since string
	var asJSON bool
	c := &cobra.Command{
		Use:   "replay NAME --since DURATION|TIME | --from SEQUENCE",
		Short: "Send events again from the history",
		Long: `Send a webhook's events again, in order, from a change in the history up to now. The
webhook's current filters select them, also from before it was added. Each event has the
ID of its first delivery, so a receiver can ignore those that it has seen. New events
follow the replayed ones; flotilla webhook status shows the progress.`,
		Example: `  flotilla webhook replay flux --since 2h --dry-run
  flotilla webhook replay flux --from 4711`,
		Args: cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) (err error) {
			if (since == "") == (replay.From == 0) {
				return cli.NewUsageError(errors.New("give either --since or --from, which begins at 1"))
			}
			if replay.Since, err = parseReplayStart(since); err != nil {
				return err
			}
			done, err := r.Client().ReplayWebhook(c.Context(), args[0], replay)
			if err != nil {
				return err
			}
			return reportReplay(c, asJSON, done, replay.DryRun)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().StringVar(&since, "since", "", "start this long ago, such as 2h or 1d, or at a time such as 2030-01-31T12:00:00Z")
	c.Flags().Uint64Var(&replay.From, "from", 0, "start at the change with this number, which is an event's sequence")
	c.Flags().BoolVar(&replay.DryRun, "dry-run", false, "count the events, and send none")
	return c
}

// parseReplayStart parses the value of --since. An empty one gives the zero time.
func parseReplayStart(text string) (time.Time, error) {
	if age, err := settings.ParseDuration(text); err == nil && age > 0 {
		return time.Now().Add(-age), nil
	}
	at, err := time.Parse(time.RFC3339, text)
	if err != nil && text != "" {
		return at, cli.NewUsageError(fmt.Errorf("--since %q is neither a duration such as 2h nor a time such as 2030-01-31T12:00:00Z", text))
	}
	return at, nil
}

func reportReplay(c *cobra.Command, asJSON bool, done admin.WebhookReplayed, isDryRun bool) error {
	verb := "sending"
	if isDryRun {
		verb = "would send"
		defer fmt.Fprintln(c.ErrOrStderr(), cli.DryRunNote)
	}
	text := fmt.Sprintf("%s %s, from sequence %d at %s", verb, cli.Pluralize(done.Events, "event"), done.From, cli.FormatTimestamp(done.Oldest))
	if done.Events == 0 {
		text = "the history has no event for this webhook since then"
	}
	err := cli.PrintResult(c, asJSON, done, func(out io.Writer, _ admin.WebhookReplayed) error {
		_, err := fmt.Fprintln(out, text)
		return err
	})
	return cmp.Or(err, cli.WarnAndCheckPropagation(c, done.Warnings, done.Everywhere))
}

func webhookTestCommand() *cobra.Command {
	var r cli.Remote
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
	return frame.ReportCommand(c, (*client.Client).WebhookStatus, printWebhooksStatus, checkWebhooksHealthy)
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
		pending := fmt.Sprint(h.Pending)
		last := "-"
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
