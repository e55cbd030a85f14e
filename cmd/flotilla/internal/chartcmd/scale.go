package chartcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// ScaleCommand returns the command scale.
func ScaleCommand() *cobra.Command {
	s := &scaleDown{downSince: map[string]time.Time{}, suffixes: map[string]bool{}, mustStay: map[string]bool{}}
	var asJSON bool
	c := &cobra.Command{
		Use:   "scale STATEFULSET",
		Short: "Drain the nodes that a smaller StatefulSet no longer has",
		Long: `Drain the nodes that a smaller StatefulSet no longer has, before it stops them.
These are the members called STATEFULSET-N, with an N of --nodes or more. If the server
is called STATEFULSET-N.SUFFIX, they have that suffix too. They are drained one at a
time, the highest first. One that is down is removed, but only if every blob has a live
copy on another node. If such a node comes back, or a new one joins, the command fails:
the StatefulSet may have grown again.

The command changes nothing in Kubernetes, and can be repeated. The Helm chart runs it
before an upgrade that may shrink the StatefulSet.`,
		Args: cli.OneArgument("StatefulSet"),
		RunE: func(c *cobra.Command, args []string) error {
			if s.nodes < 1 {
				return cli.NewUsageError(errors.New("--nodes is required: how many nodes stay, at least 1"))
			}
			if s.timeout <= 0 {
				return cli.NewUsageError(fmt.Errorf("--timeout %s: must be more than 0", s.timeout))
			}
			if s.allowsOutage && !s.isHeadless {
				return cli.NewUsageError(errors.New("--allow-outage needs --headless"))
			}
			s.pods = headlessService{statefulSet: args[0], dns: net.DefaultResolver}
			s.memberName = regexp.MustCompile(`^` + regexp.QuoteMeta(args[0]) + `-(0|[1-9][0-9]{0,8})(\..+)?$`)
			s.out = cli.MessageWriter(c, asJSON)
			s.left = []string{}
			if err := s.run(c.Context()); err != nil {
				return err
			}
			return cli.PrintResult(c, asJSON, scaleResult{s.left}, cli.PrintNothing)
		},
	}
	s.remote.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().IntVar(&s.nodes, "nodes", 0, "number of nodes that stay")
	cli.AddDurationFlag(c.Flags(), &s.timeout, "timeout", 2*time.Minute, "give up after this long without progress; a running drain counts as progress")
	c.Flags().BoolVar(&s.isHeadless, "headless", false, "--server names the StatefulSet's headless Service: ask each of its addresses; succeed if neither it nor a Service called STATEFULSET exists")
	c.Flags().BoolVar(&s.allowsOutage, "allow-outage", false, "succeed if no node answers and no surplus pod is running; safe only if the volumes of surplus pods are kept")
	return c
}

// scaleResult is the JSON output of scale.
type scaleResult struct {
	Left []string `json:"left"` // names of the members that have left the mesh
}

// scaleRequestTimeout limits one request, so that a node that hangs does not hide the others.
const scaleRequestTimeout = 20 * time.Second

// scaleDown is the state of the scale command. Each step starts from the mesh's status, so the command
// continues where an interrupted one stopped.
type scaleDown struct {
	remote       cli.Remote
	memberName   *regexp.Regexp // captures the ordinal and the suffix of a member's name
	nodes        int
	timeout      time.Duration
	isHeadless   bool
	allowsOutage bool
	pods         headlessService
	out          io.Writer

	server *client.Client // the node that gave the last status; nil if none did
	// suffixes has the name suffixes of the servers. Members with another one belong to a StatefulSet of
	// the same name in another cluster.
	suffixes  map[string]bool
	surplus   []admin.MemberStatus // the highest ordinal first; nil until a status has arrived
	downSince map[string]time.Time // by member ID
	mustStay  map[string]bool      // IDs of members whose running suggests that the StatefulSet has grown again
	left      []string
}

// errGrownAgain ends the command at once, because it may have outlived the scale-down that started it.
var errGrownAgain = errors.New("has started since this command began, so the StatefulSet may have grown again; if not, repeat the command")

// run takes surplus members out of the mesh until none remains, and fails after s.timeout without progress.
// Once it has seen a surplus member, it succeeds only after that member has left.
func (s *scaleDown) run(ctx context.Context) error {
	for lastProgress := time.Now(); ; {
		status, err := s.selectServerAndFetchStatus(ctx)
		if err == nil {
			s.updateSurplus(status)
			if len(s.surplus) == 0 {
				fmt.Fprintf(s.out, "nothing to drain: no member is beyond the first %d\n", s.nodes)
				return nil
			}
			err = s.drainOrRemoveNextMember(ctx, status)
		}
		switch code := client.StatusCode(err); {
		case ctx.Err() != nil:
			return errors.New("interrupted; a drain that has begun continues")
		case err == nil:
			lastProgress = time.Now()
		case s.surplus == nil && s.isHeadless && s.pods.isStatefulSetAbsent(ctx):
			fmt.Fprintln(s.out, "the StatefulSet is not installed yet")
			return nil
		case s.surplus == nil && s.allowsOutage && s.pods.hasOnlyFirstNPods(ctx, s.nodes):
			// The upgrade may be what repairs the mesh.
			fmt.Fprintf(s.out, "no running node needs a drain, and the members were left as they are: %v\n", err)
			return nil
		case time.Since(lastProgress) >= s.timeout, !s.isHeadless && s.surplus == nil, errors.Is(err, errGrownAgain),
			code == http.StatusUnauthorized, code == http.StatusForbidden:
			return err
		}
		select {
		case <-ctx.Done():
		case <-time.After(min(time.Second, s.timeout/20)):
		}
	}
}

// drainOrRemoveNextMember starts draining the next surplus member, unless a drain is already running. Surplus
// members that are down are removed first, because a drain may wait for them. If there is no progress, the
// error says why.
func (s *scaleDown) drainOrRemoveNextMember(ctx context.Context, status admin.Status) error {
	ctx, cancel := context.WithTimeout(ctx, scaleRequestTimeout)
	defer cancel()
	if i := slices.IndexFunc(s.surplus, func(m admin.MemberStatus) bool { return m.State != "down" && s.mustStay[m.ID] }); i >= 0 {
		return fmt.Errorf("%s %w", s.surplus[i].Name, errGrownAgain)
	}
	if status.Leader == "" {
		return errors.New("the mesh has no leader; if the nodes that were stopped are voters, start them again")
	}
	if i := slices.IndexFunc(s.surplus, func(m admin.MemberStatus) bool { return m.State == "down" }); i >= 0 {
		return s.removeDownMember(ctx, s.surplus[i])
	}
	if slices.ContainsFunc(s.surplus, func(m admin.MemberStatus) bool { return m.Standing == "draining" }) {
		return nil
	}
	next := s.surplus[0]
	if err := s.server.Drain(ctx, next.ID); err != nil {
		return fmt.Errorf("drain %s: %w", next.Name, err)
	}
	fmt.Fprintf(s.out, "%s: draining\n", next.Name)
	return nil
}

// removeDownMember removes m from the mesh if no blob would be lost. m must have been down for a quarter of
// the timeout, so that a node that is only restarting has time to return.
func (s *scaleDown) removeDownMember(ctx context.Context, m admin.MemberStatus) error {
	switch {
	case m.SoleCopies == nil:
		return fmt.Errorf("%s is down, and it is unknown whether all its blobs have a live copy; start it again, or if it is lost, run flotilla remove %[1]s", m.Name)
	case *m.SoleCopies > 0:
		return fmt.Errorf("%s is down, and may hold the only copy of %s; start it again (scale up), or if it is lost, run flotilla remove %[1]s",
			m.Name, cli.Pluralize(*m.SoleCopies, "blob"))
	case time.Since(s.downSince[m.ID]) < s.timeout/4:
		return fmt.Errorf("%s is down", m.Name)
	}
	if err := s.server.RemoveMember(ctx, m.ID); err != nil {
		return fmt.Errorf("remove %s: %w", m.Name, err)
	}
	fmt.Fprintf(s.out, "%s: removed, because it is down and every blob has a live copy\n", m.Name)
	return nil
}

// updateSurplus selects the surplus members from status, and reports those that have left since the
// last call.
func (s *scaleDown) updateSurplus(status admin.Status) {
	surplus := []admin.MemberStatus{}
	for _, m := range status.Members {
		if s.ordinalOf(m) < s.nodes {
			continue
		}
		surplus = append(surplus, m)
		if m.State != "down" {
			delete(s.downSince, m.ID)
		} else if s.downSince[m.ID].IsZero() {
			s.downSince[m.ID] = time.Now()
		}
		isNew := s.surplus != nil && !slices.ContainsFunc(s.surplus, func(old admin.MemberStatus) bool { return old.ID == m.ID })
		isStopped := m.State == "down" && (time.Since(s.downSince[m.ID]) >= s.timeout/4 || (m.SoleCopies != nil && *m.SoleCopies > 0))
		if isNew || isStopped {
			s.mustStay[m.ID] = true
		}
	}
	slices.SortFunc(surplus, func(a, b admin.MemberStatus) int { return s.ordinalOf(b) - s.ordinalOf(a) })
	for _, old := range s.surplus {
		if !slices.ContainsFunc(surplus, func(m admin.MemberStatus) bool { return m.ID == old.ID }) {
			s.left = append(s.left, old.Name)
			fmt.Fprintf(s.out, "%s has left the mesh\n", old.Name)
		}
	}
	s.surplus = surplus
}

// ordinalOf returns m's number in the StatefulSet, or -1 if its name is not of that set.
func (s *scaleDown) ordinalOf(m admin.MemberStatus) int {
	match := s.memberName.FindStringSubmatch(m.Name)
	if match == nil || !s.suffixes[match[2]] {
		return -1
	}
	n, _ := strconv.Atoi(match[1]) // at most nine digits
	return n
}

// selectServerAndFetchStatus asks all servers for their status, stores the best server in s.server, and
// returns that server's status. It prefers a server that has a leader, and then one that knows more members,
// because a partitioned node may not know them all.
func (s *scaleDown) selectServerAndFetchStatus(ctx context.Context) (best admin.Status, err error) {
	servers, err := s.listServers(ctx)
	statuses := make([]admin.Status, len(servers))
	errs := make([]error, len(servers))
	var requests sync.WaitGroup
	for i := range servers {
		requests.Go(func() { statuses[i], errs[i] = fetchMemberStatus(ctx, &servers[i]) })
	}
	requests.Wait()
	s.server = nil
	for i, status := range statuses {
		name := s.memberName.FindStringSubmatch(status.Node.Name)
		if errs[i] == nil && name == nil {
			errs[i] = fmt.Errorf("the server %s is not a node of the StatefulSet %s", status.Node.Name, s.pods.statefulSet)
		}
		if errs[i] != nil {
			err = errs[i]
			continue
		}
		s.suffixes[name[2]] = true
		if s.server == nil || (best.Leader == "" && (status.Leader != "" || len(status.Members) > len(best.Members))) {
			best, s.server = status, servers[i].Client()
		}
	}
	if s.server == nil {
		return best, err
	}
	return best, nil
}

// fetchMemberStatus returns the status of r's server, which must be a member of a mesh. It switches r to
// HTTPS if the port requires TLS, because this command may run as part of the upgrade that changes the TLS
// setting.
func fetchMemberStatus(ctx context.Context, r *cli.Remote) (admin.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, scaleRequestTimeout)
	defer cancel()
	if u, err := url.Parse(cli.WithScheme(r.Server)); err == nil && u.Scheme == "http" && !r.NeedsTLSProbe && cli.RequiresTLS(ctx, u.String()) {
		u.Scheme = "https"
		r.Server = u.String()
	}
	status, err := r.Client().Status(ctx)
	if err == nil && !slices.ContainsFunc(status.Members, func(m admin.MemberStatus) bool { return m.ID == status.Node.ID }) {
		err = fmt.Errorf("%s is not a member of a mesh yet", status.Node.Name)
	}
	return status, err
}

// listServers returns --server, or with --headless one server for each of its addresses. It returns at
// least one server, or an error.
func (s *scaleDown) listServers(ctx context.Context) (servers []cli.Remote, _ error) {
	u, err := url.Parse(cli.WithScheme(s.remote.Server))
	if err != nil || !s.isHeadless {
		return []cli.Remote{s.remote}, nil
	}
	addrs, err := s.pods.resolve(ctx, u.Hostname())
	if err != nil {
		return nil, err
	}
	port := u.Port()
	if port == "" {
		port = u.Scheme
	}
	number, err := net.DefaultResolver.LookupPort(ctx, "tcp", port)
	if err != nil {
		return nil, err
	}
	for _, addr := range addrs {
		r := s.remote
		u.Host = net.JoinHostPort(addr, strconv.Itoa(number))
		r.Server = u.String()
		servers = append(servers, r)
	}
	return servers, nil
}
