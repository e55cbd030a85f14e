package node

import "github.com/flotilla-registry/flotilla/api/admin"

// collectFleetMetrics exports the states of the sites that follow this mesh. It has no label for a site's
// name, because there may be tens of thousands.
func (n *Node) collectFleetMetrics(out scrape) {
	counts, pauses := n.fleet.CountStates()
	if counts == nil {
		return
	}
	for _, state := range admin.SiteStates() {
		out.gauge("sites", "Sites that follow this mesh, by state. Every node counts all sites; what only other nodes have heard arrives some minutes later.", float64(counts[state]), label{"state", state})
	}
	out.gauge("sites_deferred", "Waiting sites that wait for an unmetered link or for the next month's budget. Every node counts all sites.", float64(n.fleet.CountDeferred()))
	for _, pause := range []string{admin.PauseRequested, admin.PauseConfirmed, admin.PauseUnsupported} {
		out.gauge("sites_paused", "Sites that were told to pause, by whether they obey. Every node counts all sites.", float64(pauses[pause]), label{"pause", pause})
	}
	if oldest := n.fleet.FindOldestInventory(); !oldest.IsZero() {
		out.gauge("sites_oldest_inventory_timestamp_seconds", "Unix time of the last inventory of the site without a link that has been silent longest.", float64(oldest.Unix()))
	}
	out.gauge("site_pins_absent_images", "Images that pins for sites name by digest or in a list, and that this mesh lacks.", float64(n.fleet.CountAbsentImages()))
	out.gauge("sites_running_blocked", "Sites whose last report shows a blocked image on their machines. Every node counts all sites.", float64(n.fleet.CountRunningBlocked()))
	out.gauge("sites_running_unstored", "Sites whose machines have run images for two minutes that the site does not store. Every node counts all sites.", float64(n.fleet.CountRunningUnstored()))
	trusting := n.fleet.CountTrust()
	for _, state := range admin.TrustStates() {
		out.gauge("sites_trust", "Sites that have enrolled or sent an inventory, by whether they use the centre's current names, URL, authorities and bundle key. Every node counts all sites.", float64(trusting[state]), label{"state", state})
	}
	n.collectUpdateMetrics(out)
	out.gauge("site_polls", "Requests of sites that wait at this node for a change of their list.", float64(n.fleet.WaitingPolls()))
}

// collectUpdateMetrics exports what the last update of each site has taken on its link.
func (n *Node) collectUpdateMetrics(out scrape) {
	sum, wholeBytes := n.fleet.SumLastUpdates()
	out.gauge("sites_update_unreported", "Sites that have enrolled and do not report what their updates take. Every node counts all sites.", float64(sum.Unreported))
	if sum.Sites == 0 { // a zero would claim that updates are free
		return
	}
	out.gauge("sites_update_size_bytes", "Size of the blobs in the last update of each site, summed over the sites. Every node counts all sites.", float64(sum.Size))
	out.gauge("sites_update_bytes", "Bytes that have crossed the links for the last update of each site, summed over the sites. Every node counts all sites.", float64(sum.Bytes))
	for reason, bytes := range wholeBytes {
		out.gauge("sites_update_whole_bytes", "The part of flotilla_sites_update_bytes for layers that crossed without a delta, by the reason.", float64(bytes), label{"reason", reason})
	}
}
