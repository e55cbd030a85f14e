package commands

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// fetchForCompletion asks the server that the command would use. It returns the zero value after any failure,
// because a message would garble the prompt.
func fetchForCompletion[T any](q completionQuery, fetch frame.Fetcher[T]) (result T) {
	if r := q.connect(); r != nil {
		result, _ = fetch(r.Client(), q.command.Context())
	}
	return result
}

// connect returns the connection of the command, or nil if it has none.
func (q completionQuery) connect() *cli.Remote {
	c := q.command
	if c.PreRunE == nil || c.Flags().Lookup("server") == nil {
		return nil
	}
	if cli.RemoteOf(c) == nil && (c.PreRunE(c, q.args) != nil || cli.RemoteOf(c) == nil) {
		return nil
	}
	return new(*cli.RemoteOf(c))
}

func collectNames[T any](items []T, nameOf func(T) string) (names []string) {
	for _, item := range items {
		names = append(names, nameOf(item))
	}
	return names
}

// completeRepositories offers repositories, and after a colon the tags of one.
func completeRepositories(q completionQuery) []string { return listImageNames(q, "") }

// completeWithoutTags offers repositories, followed by suffix, for a command that takes no existing tag.
func completeWithoutTags(suffix string) completer {
	return func(q completionQuery) []string {
		if _, _, hasTag := frame.CutTag(q.word); hasTag {
			return nil
		}
		return listImageNames(q, suffix)
	}
}

// completeImages is completeRepositories for a command that needs a tag.
func completeImages(q completionQuery) []string {
	for _, flag := range []string{"all", "untagged"} { // with these, rm takes repositories
		if q.command.Flags().Changed(flag) {
			return completeRepositories(q)
		}
	}
	return listImageNames(q, ":")
}

// listImageNames keeps the server's host at the start of the word, and offers nothing after another host.
func listImageNames(q completionQuery, repoSuffix string) []string {
	r := q.connect()
	if r == nil {
		return nil
	}
	host, name := frame.SplitImageHost(r, q.word)
	if host != "" && !frame.URLHasHost(cli.WithScheme(r.Server), host) {
		return nil
	}
	prefix := strings.TrimSuffix(q.word, name)
	if repo, _, hasTag := frame.CutTag(name); hasTag {
		return cli.PrefixAll(prefix+repo+":", fetchTagNames(q, repo))
	}
	pattern := ""
	if folder, _, hasFolder := strings.CutLast(name, "/"); hasFolder && folder != "" {
		pattern = folder + "/**"
	}
	list, _ := r.Client().Images(q.command.Context(), pattern)
	var names []string
	for _, image := range list.Images {
		names = append(names, prefix+image.Repository+repoSuffix)
	}
	return names
}

func fetchTagNames(q completionQuery, repo string) []string {
	list := fetchForCompletion(q, func(mesh *client.Client, ctx context.Context) (admin.TagList, error) { return mesh.Tags(ctx, repo) })
	tags := collectNames(list.Tags, func(t admin.TagInfo) string { return t.Tag })
	return slices.DeleteFunc(tags, func(tag string) bool { return oci.AttachedTo(tag) != "" })
}

func completeTagsOfRepoFlag(q completionQuery) []string {
	flag := q.command.Flags().Lookup("repo")
	if flag == nil || !flag.Changed {
		return nil
	}
	if list, isList := flag.Value.(pflag.SliceValue); isList && len(list.GetSlice()) > 0 {
		return fetchTagNames(q, list.GetSlice()[0])
	}
	return fetchTagNames(q, flag.Value.String())
}

func fetchSitesForCompletion(q completionQuery, pattern string) []admin.Site {
	query := admin.SiteQuery{SiteSelector: admin.SiteSelector{Site: pattern}, Limit: 10_000}
	return fetchForCompletion(q, func(mesh *client.Client, ctx context.Context) (admin.SiteList, error) { return mesh.Sites(ctx, query) }).Sites
}

func completeSites(q completionQuery) []string {
	return collectNames(fetchSitesForCompletion(q, q.word+"*"), func(s admin.Site) string { return s.Name })
}

func completeLabels(q completionQuery) (labels []string) {
	for _, site := range fetchSitesForCompletion(q, "*") {
		labels = append(labels, site.Labels...)
	}
	return labels
}

// completeAccounts offers the accounts of the given kinds, or without any kind all accounts.
func completeAccounts(kinds ...admin.AccountKind) completer {
	return func(q completionQuery) (names []string) {
		for _, account := range fetchForCompletion(q, (*client.Client).Accounts).Accounts {
			if len(kinds) == 0 || slices.Contains(kinds, account.Kind) {
				names = append(names, account.Name)
			}
		}
		return names
	}
}

func completeServers(completionQuery) []string {
	servers, _ := cli.ListSavedServers()
	return servers
}

func completeSiteTokens(q completionQuery) []string {
	return collectNames(fetchForCompletion(q, (*client.Client).SiteTokens).Tokens, func(s admin.SiteToken) string { return s.Name })
}

func completeTeams(q completionQuery) []string {
	return collectNames(fetchForCompletion(q, (*client.Client).Teams).Teams, func(t admin.Team) string { return t.Name })
}

func completeUpstreams(q completionQuery) []string {
	return collectNames(fetchForCompletion(q, (*client.Client).Upstreams).Upstreams, func(u admin.UpstreamStatus) string { return u.Host })
}

func completeSyncs(q completionQuery) []string {
	return collectNames(fetchForCompletion(q, (*client.Client).Syncs).Syncs, func(s admin.Sync) string { return s.Repo })
}

func completeWebhooks(q completionQuery) []string {
	return collectNames(fetchForCompletion(q, (*client.Client).Webhooks).Webhooks, func(w admin.Webhook) string { return w.Name })
}

func completeBlocks(q completionQuery) []string {
	return collectNames(fetchForCompletion(q, (*client.Client).Blocks).Blocks, func(b admin.Block) string { return b.Digest.String() })
}

func completeNodes(q completionQuery) []string {
	return collectNames(fetchForCompletion(q, (*client.Client).Status).Members, func(m admin.MemberStatus) string { return m.Name })
}

func completeZones(q completionQuery) []string {
	return collectNames(fetchForCompletion(q, (*client.Client).Status).Members, func(m admin.MemberStatus) string { return m.Zone })
}
