// Package fleetcmd has the commands that decide and show which images are in which zones and at which sites.
//
//	broken.go           broken: images that cannot be pulled, and moving their tags back
//	releases.go         releases
//	rollback.go         rollback
//	edge_resume.go      edge resume
//	blocks.go           block
//	blocks_fallback.go  what block add says that sites get instead, or lack
//	edge_status.go      edge status
//	edge_link.go        edge link
//	where.go            where
//	where_wait.go       where --zone, --wait and --fetch
//	where_sites.go      where --site
//	where_at.go         where --site --at
//	where_tag.go        where --wait with a mirrored tag, or with NAME:TAG@DIGEST
//	pins.go             pin
//	pins_replace.go     refuses a list that replaces images with absent ones
//	pins_sites.go       pin --site
//	edge.go             edge add, token, set, remove and resume
//	edge_file.go        --file, which writes a token as a site's machine file
//	edge_list.go        edge list and show
//	edge_cost.go        what updates have taken on the links, for several commands
//	edge_usage.go       edge usage
//	edge_log.go         edge log
//	edge_forecast.go    edge forecast
//	edge_trust.go       edge trust
package fleetcmd
