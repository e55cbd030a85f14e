package doctor

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// causeClientsRefused marks a node that answers every request of the registry API with 503, before the handlers that add its name:
// its data directory is outdated or was empty, it waits for the file of --apply, or it was drained.
const causeClientsRefused = "clients-refused"

func (d *doctor) checkRegistry(context.Context) []finding {
	ping, host := d.ping, d.server.Host
	isPage := strings.Contains(ping.Header.Get("Content-Type"), "html")
	isExpected := (ping.StatusCode == http.StatusOK && !isPage) || ping.StatusCode == http.StatusUnauthorized
	to, _ := ping.Location()
	switch {
	case ping.isFromNode(), isExpected, ping.registryError() != "":
	case to != nil:
		return one(fault("not-a-registry", "%s redirects /v2/ to %s", host, displayURL(to)).
			withRemedy("if that is the login page of this network, log in there; if it is that of a proxy, exempt /v2/; " +
				"if the registry has moved, use its new name"))
	case ping.StatusCode >= http.StatusBadGateway && ping.StatusCode <= http.StatusGatewayTimeout:
		return one(fault("bad-gateway", "a proxy answers %s, because it reaches no node", ping.describe()).withRemedy("start the nodes, and check their addresses and scheme in the proxy"))
	default:
		return one(fault("not-a-registry", "%s answers /v2/ with %s and the type %.80q, which no registry does", host, ping.describe(), ping.Header.Get("Content-Type")).
			withRemedy("check the name and port; open it in a browser, in case a captive portal or a firewall answers; a proxy must pass /v2/ on unchanged"))
	}
	d.client = d.newHTTPClient(d.skipsVerify)
	if reason := ping.registryError(); !ping.isFromNode() && ping.StatusCode == http.StatusServiceUnavailable && reason != "" {
		return one(fault(causeClientsRefused, "%s refuses all clients: %s", host, reason).
			withRemedy("use another node, and ask an administrator to run flotilla status at this node"))
	}
	if !ping.isFromNode() {
		return one(warning("not-flotilla", "%s answers like a registry, but not like a flotilla node", host).withRemedy("if a proxy is in between, let it pass on all requests and headers, and leave logins to the nodes"))
	}
	return one(passed("the node %.80s answers", ping.Header.Get("Flotilla-Node")))
}

// checkMesh reports the health and the warnings of the mesh.
func (d *doctor) checkMesh(ctx context.Context) (found []finding) {
	status, err := d.fetchStatus(ctx)
	if err != nil {
		return append(d.checkReadiness(ctx), unknown("the warnings of the mesh are not available: %.300v", err))
	}
	d.status = status
	isHealthExplained := status.Health == "ok"
	for _, w := range status.Warnings {
		f := finding{Result: resultWarning, Cause: w.Code, Message: w.Message, Remedy: cmp.Or(w.Remedy, "see the details with flotilla status")}
		if w.Severity == admin.SeverityCritical || w.Message == status.Health {
			f.Result = resultFault
		} else if w.Severity == admin.SeverityInfo {
			f.Result = resultNote
		}
		if w.Node != "" {
			f.Message = w.Node + ": " + f.Message
		}
		found = append(found, f)
		isHealthExplained = isHealthExplained || strings.HasSuffix(status.Health, w.Message)
	}
	if !isHealthExplained {
		remedy := "see which members are down or cut off with flotilla status"
		if outage, _ := status.FindOutage(); outage.IsQuorumLost {
			// The words are those of the warning no-quorum, so that they are printed once.
			remedy = outage.DescribeNextStep()
		}
		return append(one(fault("unhealthy", "%s", status.Health).withRemedy("%s", remedy)), found...)
	}
	if len(found) == 0 {
		return one(passed("healthy, without warnings"))
	}
	return found
}

// fetchStatus tries each of the credentials that the admin API may accept.
func (d *doctor) fetchStatus(ctx context.Context) (status admin.Status, err error) {
	ctx, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	for _, s := range d.listAdminSessions() {
		if status, err = d.newAPIClient(s).Status(ctx); !isRefusal(err) {
			break
		}
	}
	if isRefusal(err) {
		err = fmt.Errorf("%w; use an account with flotilla login", err)
	}
	return status, err
}

// readiness has the checks of /readyz, each "ok" or a reason. Only a site has the check Site.
type readiness struct{ Read, Write, Site string }

// fetchReadiness returns what a node tells clients without an account, or the zero value.
func (d *doctor) fetchReadiness(ctx context.Context, query string) readiness {
	req := d.newRequest(http.MethodGet, "/readyz")
	req.URL.RawQuery = query
	resp, err := d.send(ctx, d.client, req)
	var body struct{ Checks readiness }
	if err != nil || json.Unmarshal(resp.body, &body) != nil {
		return readiness{}
	}
	return body.Checks
}

// checkReadiness reports whether the node takes pulls and pushes.
func (d *doctor) checkReadiness(ctx context.Context) []finding {
	switch checks := d.fetchReadiness(ctx, "write"); {
	case checks.Read == "":
		return nil
	case checks.Read != "ok":
		return one(fault("unhealthy", "the node serves no pulls: %.300s", checks.Read).withRemedy("use another node, and ask an administrator to run flotilla status"))
	case checks.Write != "ok":
		return one(fault("unhealthy", "the node is read-only: %.300s", checks.Write).withRemedy("ask an administrator to run flotilla status"))
	}
	return one(passed("the node serves pulls and accepts pushes"))
}
