// Package promises tests all features of flotilla together, through the public API only. It runs scripts
// against real nodes, and checks by pulling that
//
//  1. a confirmed tag, however it was set, can be pulled after any loss that the status calls survivable;
//  2. what a command calls complete or current can be pulled there with the link cut, and damage that the mesh has
//     seen is never "ok";
//  3. nothing automatic removes what is tagged, immutable, pinned, running, served at a site or lately pulled, nor a
//     platform or a signature of such an image; a deletion can be undone; and what nothing keeps goes, with its bytes;
//  4. a backup restores every image and setting, and a finished migration has every image;
//  5. what is withdrawn stays withdrawn, and the centre names each site that has not confirmed a block;
//  6. while one whole copy exists and there is room, the mesh returns to full health by itself, and until then the
//     status names the cause;
//  7. with a bucket, no order of events loses a confirmed image, or calls an unreadable one fine;
//  8. what is called running does run, and no known blocked image runs behind an "ok".
//
// Directed scripts check all eight, random scripts 1, 2 and 5 to 7, and histories 3 to 5. Scripts also compare ranged reads
// byte by byte, and check that "set" keeps the other fields and that a webhook's replay has every event.
//
// Each script gets its own world: a centre (nodes a1, a2, b1 and c1 in zones a, b and c, with slow links), an upstream,
// the connected site "shop", and the site "ship", which gets bundles. That needs Linux on amd64, but not root.
//
// # Directed scripts
//
// The scripts in testdata are witnesses: in each case one missing part, one reason to stay or one withdrawal decides
// alone. Those in testdata/single have a centre of one node. A step is repeated until it takes effect, unless it ends in
//
//	want=no       flotilla must deny the claim
//	want=refusal  flotilla must refuse the request
//	want=any      only a broken promise fails, as in a random script
//
// "hold" stops large blobs on some links until "flow", so a claim stays false however slow the machine is:
//
//	push repo=pos/till tag=stable image=largeindex-1
//	hold at=shop
//	pin repo=pos/till at=shop
//	await-held
//	check-edge-list at=shop want=no
//	flow
//	check-edge-list at=shop
//
// Together they must make every action take effect, check every claim while it is true, and ask for each of statements
// while it is false. "go test" runs only four of them.
//
// # Histories
//
// A history leaps through 400 days with a centre of one node and the shop, and takes random steps on the way. A
// ledger, written from the manual, says what must stay and what must be gone, two days apart. After each leap, the test
// waits for the deletions that are due, and pulls all that must stay with an account whose pulls do not count. At the
// end, it searches the disk for the layers of deleted images. Every history has a witness for each reason to stay. It also
// releases two pushed tags and a mirrored one together, blocks and deletes earlier releases, and recalls up to three in a row.
// After each recall, the shop must serve the last good release. Even seeds leave keepReleases unset, and excuse no release.
// Odd ones set 1 to 3, and excuse one that retention took while so many newer ones were stored. Without a good release, a
// good set that the tags named between two pushes takes its place. The seed S also runs two short histories of releases
// alone, with the seeds 2S-1 and 2S.
//
// Two more short histories of the seed S release version tags. "lists" names them in a list with --together, and also applies
// earlier lists again; "newest" has a pin with --newest 1 and --together. After each recall, the shop's list must have the last
// good release that was not taken back. With its link cut, the shop must serve that release by its tags, and refuse the blocked
// image.
//
// "rollbacks" releases with batches. The listing must equal its model, and after a rollback the shop must serve the previewed
// rows. It then releases by pushes, and each plan of a recall that misses the previous release must say that it is a guess.
//
// "incidents" mixes rollbacks of one service and of all, undos, a closed window, retention and restarts of the centre. No
// rollback may bring back what was taken back, and pulls at the shop must show that it follows when the preview said.
//
// A failed history prints its seed and its steps, and is not shrunk. To add a step, add it to historyActions, and let it
// change the ledger.
//
// # The bucket
//
// In a script with the step "bucket", the centre's caches hold one byte, and every save prunes all that it may. Saves and
// take-overs run the real command against package fakes3. The seeds from 2000001 on mix bucketMoves; unless a seed is a
// multiple of 3, its centre is one node, and its script belongs in testdata/single. An image is excused only if a step has
// damaged its object and may also have left it without a home on a disk, and only until it is pushed again. A run counts
// the evicted layers and the pruned objects. The directed scripts are named bucket-*.
//
// A "torn" object ends each body in its middle. Once the mesh has read such damage, a push or a save must mend it. A move goes to
// a copy on a new server, and excuses an image only after --accept-missing.
//
// A script that ends in "compare" runs twice, with a healthy bucket and without one. Both meshes evict all that may go, and must
// serve the same images, as must their backups. Only mirrored images may be left in the bucket alone. The seeds that are multiples
// of 4 make such scripts of comparedMoves.
//
// # Failovers
//
// In the seeds from 3000001 on, zone a goes on alone, zone b takes over, and zone a returns. Each side draws pushes, revocations,
// mirrored pulls, saves, retention and contacts of the shop. Each acknowledged change must be present, or be named by "flotilla
// recover --rejoin", whose commands then run. In even seeds nothing is lost, so there must be no alarm.
//
// # Running
//
// "make promises" runs the directed scripts, and then histories and random scripts. It shrinks a random script that
// fails; save the result in testdata, with the outcome that each step should have. A seed fixes the steps, but neither
// their timing nor the placement of blobs. CI derives its first seed from the commit. To run one directed script:
//
//	PROMISE_DIRECTED=1 go test -run TestDirectedScripts/drain ./deploy/test/promises
//
// The variables are:
//
//	PROMISE_DIRECTED        0 leaves out the directed scripts (1; with PROMISE_SEED 0)
//	PROMISE_SEEDS           number of seeds (200); one for rollouts and one for the bucket follow every third
//	PROMISE_HISTORIES       number of histories (12; with PROMISE_MINUTES 1)
//	PROMISE_FIRST           the first seed (1); those for rollouts begin at 1000001, and for the bucket at 2000001
//	PROMISE_SEED            run only this seed
//	PROMISE_MINUTES         start no seed after this time
//	PROMISE_PARALLEL        most worlds at a time (six for each CPU; fewer while the machine is busy)
//	PROMISE_FAILURES        stop after so many failed seeds (1; 0 never stops)
//	PROMISE_SHRINK_MINUTES  time for shrinking each failure (5)
//	PROMISE_KEEP            a folder that keeps the nodes' data and logs; all scripts are printed then
//
// To see that random scripts find faults, plant those in cmd/faults/mutants:
//
//	make faults-mutants MUTANTS="$(basename -s .patch cmd/faults/mutants/promise-* | xargs)"
//
// A patch there with the line "check: directed NAME" must make that directed script fail.
//
// # Adding an action
//
// Write a method of world that carries out a step, and one of drawer that chooses its arguments. Add both to the table
// actions, and use it in a directed script. One that needs a prepared world has no drawer.
//
// The step must work, or return an error, after any other steps, because shrinking removes some. If it sets a tag, pass
// the answer to recordTag, and list it in tagSetterByName. If it may delete one, call forgetTags. A new drawer changes
// the scripts of the seeds, so run the mutants again, unless its topics include rollouts.
//
// # Adding a promise
//
// Add a claim to allClaims, and an action that passes a check to verify. The check turns flotilla's statement into
// targets. Derive them from what the user asked for, such as a pin's patterns, and never with flotilla's own code. In a
// random script, a refused request or a claim that does not appear in time is no violation. If flotilla can deny the
// claim, add it to statements, and give each condition for it a directed case.
//
// # Files
//
//	promises_test.go          the tests, and their environment
//	directed_test.go          directed scripts, and what they must cover
//	run_test.go               runs one script, and counts
//	load_test.go              how many worlds run at a time
//	script_test.go            steps, their text, and shrinking
//	actions_test.go           the table of actions
//	generate_test.go          the state machine that makes a script of a seed
//	generate_bucket_test.go   the scripts of the seeds for the bucket
//	generate_failover_test.go the scripts of the seeds for failovers
//	draw_test.go              the arguments of each action
//	steps_images_test.go      pushes, pulls, tags and deletions
//	steps_pages_test.go       the forms that set and promote a tag
//	steps_remedies_test.go    remedies of warnings that take days to appear
//	steps_admin_test.go       pins, syncs, settings and backups
//	steps_edits_test.go       "set" for upstreams, syncs and webhooks
//	steps_webhook_test.go     a webhook, its receiver and replays
//	steps_ranges_test.go      ranged reads of a layer
//	steps_transfers_test.go   a repeated chunk, and a bundle with deltas
//	steps_ships_test.go       pins by digest, and inventories as reports
//	steps_signing_test.go     a tag that needs a signature, and a replaced key
//	steps_trust_test.go       a new URL and a new bundle key for the shop
//	steps_losses_test.go      a removed pin, and a centre that returns to a disk snapshot
//	steps_faults_test.go      cut links, restarts, passing days and lost files
//	steps_metadata_test.go    damaged metadata
//	steps_strays_test.go      stray and cloned machines
//	steps_outcomes_test.go    pushes that fail for an unknown cause
//	steps_rollout_test.go     pauses and rollbacks at the shop
//	steps_tag_lists_test.go   what a version range selects at the shop
//	steps_limits_test.go      a paused shop without budget
//	steps_metered_test.go     an unmetered link, images that wait for it, and a monthly budget
//	steps_full_caches_test.go caches at their limits, with which every fourth seed begins
//	steps_cost_test.go        the forecast and the reported cost of a release
//	steps_logbook_test.go     the shop's logbook, against its history and its link
//	steps_blocks_test.go      blocks, and promise 5
//	steps_leftovers_test.go   what is left beside a blocked image or a blocked name
//	steps_names_test.go       blocked names, and promise 5
//	steps_recall_test.go      recalls, staged releases and old bundles
//	steps_credentials_test.go withdrawn passwords, tokens and sites; the accounts of an initial document
//	steps_crash_test.go       a loss right after an answer; drained and replaced nodes
//	steps_failover_test.go    a lost quorum, "flotilla failover", and the way back
//	steps_sides_test.go       changes on both sides of a failover, and the shop between them
//	steps_placement_test.go   nodes that join and go, failure domains, full disks and unreadable files
//	steps_keeping_test.go     eviction, running images, and what must stay
//	steps_site_use_test.go    what the centre holds for sites, and what they use
//	steps_explanations_test.go kept releases, and the warning of a shop without its image
//	steps_scan_test.go        scans, and the search for a vulnerability
//	steps_upstream_test.go    an upstream that loses content, and its take-over
//	steps_min_age_test.go     tags that wait for a minimum age
//	steps_backup_test.go      incremental and incomplete backups, and promise 4
//	steps_backup_stored_test.go a backup counts once it is stored
//	steps_commands_test.go    exit codes of the real command
//	steps_saves_test.go       savers that end, stall, die and compete; a clone; the take-over of the bucket
//	steps_moves_test.go       copies of the bucket, and moves to them
//	claims_test.go            how any claim is checked
//	verdict_test.go           what the health of a status claims
//	promise_survival_test.go  promise 1
//	promise_centre_test.go    promise 2 at the centre and in its zones
//	promise_sites_test.go     promise 2 at the shop and the ship
//	promise_monitors_test.go  promise 2 in metrics and probes
//	promise_healing_test.go   promise 6
//	promise_bucket_test.go    promise 7, and the faults that test it
//	promise_return_test.go    promise 5 when the old side of a failover returns
//	promise_running_test.go   promise 8, and a site that reports as version 0.9.0 does
//	promise_comparison_test.go one history with and without a bucket
//	history_test.go           promises 3 and 4: the days of a history, and the table of its steps
//	history_steps_test.go     the steps of a history
//	history_releases_test.go  its releases
//	history_recalls_test.go   its recalls, and promise 5
//	history_versions_test.go  lists and --newest: version tags, and their recalls
//	history_incidents_test.go rollbacks of single services, undos, windows and restarts
//	history_rollbacks_test.go the listing of releases, rollbacks, and plans that guess
//	history_model_test.go     the ledger: why a tag or an image must stay
//	history_check_test.go     compares the centre with the ledger
//	model_test.go             what was confirmed, and what patterns select
//	oracle_test.go            the client that pushes, pulls and checks digests
//	images_test.go            images and signatures
//	world_test.go             starts the meshes, and waits until they have settled
//	process_test.go           a node as a process
//	bucket_server_test.go     the bucket, its faults, and a trap for savers
//	bucket_reader_test.go     how the nodes read it
//	link_test.go              links to the centre, the upstream and peer ports
//	silence_test.go           links that drop all bytes
//	hold_test.go              stops large blobs on links
package promises
