//go:build linux && amd64

package promises

import (
	"context"
)

// action is something that a user, an operator or an accident does.
type action struct {
	// run returns nil if the action took effect, a *violation, errStuck, or any other error if it was refused.
	run func(*world, context.Context, step) error
	// draw chooses the arguments. It may call drawer.need. Without it, only directed scripts have the action.
	draw func(drawer) step
	// topics are those in whose scripts the action occurs; none means all.
	topics topic
	// weight is the action's share of the steps. One with weight 1 is left out of half of the scripts.
	weight int
	// next names actions that are likely to follow at once, because they depend on what this one changes.
	next string
}

const (
	tagSetters = "tag tag-batch promote "
	checks     = "lose check-pins check-edge-list check-edge-status bundle "
)

var actions = map[string]action{
	"push":      {(*world).pushImage, drawer.drawPush, 0, 5, "sign survive survive"},
	"publish":   {(*world).pushImage, drawer.drawPublish, mirroring, 3, "pull sync"},
	"sign":      {(*world).signImage, drawer.drawSignature, 0, 2, ""},
	"pull":      {(*world).pullImage, drawer.drawPull, 0, 2, "upstream"},
	"crowd":     {(*world).pullImageEverywhere, nil, 0, 0, ""},
	"read":      {(*world).readLayerInRanges, drawer.drawRead, 0, 3, "read restart"},
	"tag":       {(*world).setTag, drawer.drawTag, 0, 2, "lose"},
	"tag-batch": {(*world).setTagBatch, drawer.drawTag, 0, 1, "lose"},
	"promote":   {(*world).promoteImage, drawer.drawPromotion, 0, 1, "lose"},
	"release":   {(*world).releaseImage, drawer.drawRelease, 0, 1, checks},
	"rollback":  {(*world).rollBack, drawer.drawRollback, 0, 6, checks},
	"delete":    {(*world).deletePart, drawer.drawDelete, 0, 1, checks + "check-broken tag rollback undelete"},
	"undelete":  {(*world).undeleteBlob, drawer.drawUndelete, 0, 2, "check-broken"},
	"rm":        {(*world).removeImages, drawer.drawRemoval, 0, 1, "gc"},

	"pin":       {(*world).addPin, drawer.drawPin, zones | shop | ship, 2, checks},
	"unpin":     {(*world).removePin, drawer.drawUnpin, zones | shop | ship, 1, "pin"},
	"apply":     {(*world).applyPin, drawer.drawPin, zones | shop | ship, 1, checks},
	"sync":      {(*world).addSync, drawer.drawSync, mirroring, 2, "check-sync check-sync set-sync"},
	"upstream":  {(*world).setUpstream, drawer.drawUpstream, mirroring, 2, "pin tag"},
	"take-over": {(*world).takeOver, drawer.drawTakeOver, mirroring, 1, "push tag"},
	"survive":   {(*world).setGoal, drawer.drawGoal, survival, 2, tagSetters},
	"retention": {(*world).applyRetention, drawVariant(""), 0, 1, "days"},
	"quota":     {(*world).setQuota, drawer.drawQuota, 0, 1, ""},
	"gc":        {(*world).collectGarbage, drawPlaceAndVariant("", "deleted"), 0, 1, ""},
	"backup":    {(*world).backUp, drawVariant(""), 0, 1, ""},
	"restore":   {(*world).restoreBackup, drawer.drawRestore, 0, 1, checks},

	"set-upstream": {(*world).editUpstream, drawEdit(upstreamEdits), mirroring, 1, "set-upstream pull"},
	"set-sync":     {(*world).editSync, drawer.drawSyncEdit, mirroring, 1, "set-sync check-sync"},
	"set-webhook":  {(*world).editWebhook, drawEdit(webhookEdits), 0, 1, "set-webhook replay"},
	"replay":       {(*world).replayWebhook, drawer.drawReplay, 0, 2, ""},

	"move-centre": {(*world).moveCentre, drawer.drawMove, shop | rollouts, 1, checks},
	"replace-key": {(*world).replaceBundleKey, drawer.drawRollout, shop | rollouts, 1, "bundle restart"},

	"pin-list":       {(*world).pinList, drawer.drawListPin, rollouts | shop | ship, 2, "sign retention days inventory"},
	"late-inventory": {(*world).reportLateInventory, drawer.drawLateInventory, rollouts | ship, 2, "lose-file"},
	"inventory":      {(*world).reportInventory, drawer.drawShipCheck, rollouts | ship, 2, "lose-file push"},

	"push-broken":   {(*world).pushAfterBrokenChunk, drawer.drawBrokenPush, 0, 1, "read pull"},
	"bundle-deltas": {(*world).carryDeltaBundle, drawer.drawDeltaBundle, ship, 1, "lose-file"},

	"pause":  {(*world).stageRelease, drawer.drawRollout, shop, 1, "resume resume restart gc"},
	"resume": {(*world).resumeShop, drawer.drawResume, shop, 4, checks},
	"recall": {(*world).recallRelease, drawer.drawRollout, shop, 1, checks},

	"drop":     {(*world).dropRelease, drawer.drawRollout, shop | rollouts, 2, checks + "days rm"},
	"snapshot": {(*world).returnToSnapshot, drawer.drawRollout, shop | rollouts, 2, checks},

	"block":        {(*world).blockRelease, drawer.drawBlock, rollouts | shop, 2, "restart carry-blocks unblock gc"},
	"unblock":      {(*world).unblockImage, drawer.drawAfterBlock, rollouts | shop, 1, checks},
	"carry-blocks": {(*world).carryBlocks, drawer.drawBlockBundle, rollouts | ship, 2, "restart bundle"},
	"block-name":   {(*world).blockName, drawer.drawNameBlock, rollouts, 1, "restart backup check-names"},
	"check-names":  {(*world).checkBlockedNames, drawer.drawAfterNameBlock, rollouts, 1, ""},
	"check-blocks": {(*world).checkBlocks, drawer.drawAfterBlock, rollouts | shop, 2, ""},

	"days":      {(*world).passDays, drawVariant("3", "16"), 0, 1, "gc"},
	"cut":       {(*world).cutLink, drawer.drawCut, shop | mirroring, 1, ""},
	"heal":      {(*world).heal, drawer.drawHeal, 0, 4, ""},
	"restart":   {(*world).restart, drawPlaceAndVariant("", "kill"), 0, 1, ""},
	"lose-file": {(*world).loseFile, drawer.drawLostFile, 0, 1, checks + "rollback check-status"},
	"mishap":    {(*world).runMishap, drawVariant("drain", "loss", "full", "unreadable", "corrupt"), rollouts, 1, ""},
	"lose":      {(*world).losePlace, drawer.drawLoss, survival, 2, ""},

	"damage-metadata": {(*world).damageMetadata, drawer.drawMetadataDamage, rollouts, 1, checks + "pull"},

	"check-status":      {(*world).checkStatus, drawer.drawStatusCheck, 0, 1, ""},
	"check-broken":      {(*world).checkBroken, drawer.drawNode, 0, 1, ""},
	"check-pins":        {(*world).checkPins, drawer.drawPinCheck, zones, 2, "lose-file delete push"},
	"check-where":       {(*world).checkWhere, drawer.drawWhere, zones, 1, ""},
	"check-sync":        {(*world).checkSync, drawer.drawSyncCheck, mirroring, 2, "lose-file sign"},
	"check-edge-list":   {(*world).checkEdgeList, drawer.drawShopCheck, shop, 2, "lose-file delete push"},
	"check-edge-status": {(*world).checkEdgeStatus, drawer.drawShopCheck, shop, 2, "lose-file delete push"},
	"check-where-site":  {(*world).checkWhereSite, drawer.drawShopCheck, shop, 1, ""},
	"bundle":            {(*world).carryBundle, drawer.drawBundle, ship, 4, "lose-file push"},

	"unpublish":       {(*world).unpublishImage, drawer.drawUnpublish, rollouts | mirroring, 1, "pull sync backup"},
	"withdraw":        {(*world).withdrawCredentials, drawVariant(withdrawals...), rollouts, 1, "restart backup check-withdrawn"},
	"check-withdrawn": {(*world).checkWithdrawn, drawer.drawNode, rollouts, 1, ""},

	"min-age":           {run: (*world).setMinAge},
	"check-waits":       {run: (*world).checkWaits},
	"admit":             {run: (*world).admitImage},
	"hold":              {run: (*world).holdTransfers},
	"await-held":        {run: (*world).awaitHeldTransfer},
	"silence":           {run: (*world).silenceLink},
	"flow":              {run: (*world).releaseTransfers},
	"kill":              {run: (*world).killPlace},
	"clone":             {run: (*world).startClone},
	"stray":             {run: (*world).startStray},
	"crash":             {run: (*world).crashAfterAnswer},
	"check-dispensable": {run: (*world).checkDispensable},
	"check-copies":      {run: (*world).checkCopies},
	"check-healed":      {run: (*world).checkHealed},
	"join":              {run: (*world).joinGuest},
	"shrink":            {run: (*world).shrinkCentre},
	"share-domain":      {run: (*world).shareDomain},
	"break-files":       {run: (*world).breakFiles},
	"drain":             {run: (*world).drainNode},
	"replace-node":      {run: (*world).replaceNode},
	"fail-pushes":       {run: (*world).failPushes},

	"lose-quorum": {run: (*world).loseQuorum},
	"failover":    {run: (*world).failOver},
	"return":      {run: (*world).returnZone},
	"main-zone":   {run: (*world).setMainZone},

	// generateFailoverScript draws these.
	"prepare-sides": {run: (*world).prepareSides},
	"isolate":       {run: (*world).isolateZone},
	"change":        {run: (*world).changeOnSide},
	"expire":        {run: (*world).expireOnSide},
	"contact":       {run: (*world).contactSide},
	"switch-sides":  {run: (*world).switchSides},
	"reunite":       {run: (*world).reuniteSides},

	"renew-robot":  {run: (*world).renewExpiringRobot},
	"tag-form":     {run: (*world).submitTagForm},
	"mount":        {run: (*world).pushWithMounts},
	"move-back":    {run: (*world).moveTagBack},
	"undelete-tag": {run: (*world).undeleteTag},
	"restore-tag":  {run: (*world).restoreTag},

	"configure":     {run: (*world).applyDocument},
	"end-grace":     {run: (*world).endGrace},
	"run-sync":      {run: (*world).runSync},
	"run":           {run: (*world).runImage},
	"evict":         {run: (*world).evictCaches},
	"serves":        {run: (*world).expectImage},
	"gone":          {run: (*world).checkGone},
	"check-monitor": {run: (*world).checkMonitor},
	"check-staged":  {run: (*world).checkStaged},
	"check-kept":    {run: (*world).checkKeptRelease},
	"shop-warns":    {run: (*world).expectShopWarning},

	"check-held":   {run: (*world).checkHeldForSites},
	"run-promoted": {run: (*world).runPromotedImage},
	"await-use":    {run: (*world).awaitUseAtSite},
	"scan":         {run: (*world).scanImages},
	"push-watched": {run: (*world).pushWhileWatching},
	"release-as":   {run: (*world).releaseAsIdentity},
	"scan-pull":    {run: (*world).pullAsScanner},
	"vulnerable":   {run: (*world).findVulnerable},
	"check-source": {run: (*world).checkSourceSearch},

	"command":       {run: (*world).checkCommand},
	"restore-repo":  {run: (*world).restoreRepository},
	"backup-counts": {run: (*world).checkBackupCounts},
	"in-backup":     {run: (*world).expectInBackup},
	"rot":           {run: (*world).rotFile},
	"stop-holders":  {run: (*world).stopHolders},
	"check-restore": {run: (*world).checkRestore},
	"block-image":   {run: (*world).blockImage},
	"restrict":      {run: (*world).restrictShop},
	"hold-tags":     {run: (*world).holdNewTags},
	"newest-tag":    {run: (*world).checkNewestTag},
	"recalled":      {run: (*world).expectRecalled},
	"await-lost":    {run: (*world).awaitLostBlock},
	"refuses":       {run: (*world).expectBlocked},
	"import-first":  {run: (*world).importFirstBundle},
	"distrust":      {run: (*world).distrustKey},
	"bundle-named":  {run: (*world).carryNamedImage},

	"tag-among":        {run: (*world).setTagAmongOthers},
	"tag-many":         {run: (*world).setManyTags},
	"undelete-all":     {run: (*world).undeleteRepository},
	"check-handover":   {run: (*world).checkHandover},
	"check-members":    {run: (*world).checkUnconfirmedMembers},
	"await-report":     {run: (*world).awaitIncompleteReport},
	"await-synced-tag": {run: (*world).awaitSyncedTag},
	"await-tag":        {run: (*world).awaitTag},
	"check-old-key":    {run: (*world).checkReplacedKey},

	"start-pod":        {run: (*world).startPod},
	"end-pod":          {run: (*world).endPod},
	"check-running":    {run: (*world).checkRunning},
	"check-no-blocked": {run: (*world).checkNoBlockedRuns},
	"runs-blocked":     {run: (*world).awaitRunningBlocked},

	"forecast":   {run: (*world).forecastAndRelease},
	"meter":      {run: (*world).meterShop},
	"took-delta": {run: (*world).checkDeltaCrossed},

	"pin-waiting": {run: (*world).addWaitingPin},
	"link":        {run: (*world).setShopLink},
	"spend-month": {run: (*world).spendMonthlyBudget},
	"shop-waits":  {run: (*world).awaitShopWaiting},

	"logbook":       {run: (*world).awaitLogbook},
	"check-logbook": {run: (*world).checkLogbook},

	"fill-caches":           {run: (*world).fillCaches},
	"release-to-full-sites": {run: (*world).releaseToFullSites},

	// bucketMoves draws most of these.
	"bucket":           {run: (*world).applyBucket},
	"save":             {run: (*world).saveBucket},
	"save-twice":       {run: (*world).saveTwice},
	"kill-save":        {run: (*world).killSave},
	"stall-save":       {run: (*world).stallSave},
	"resume-save":      {run: (*world).resumeSave},
	"clone-centre":     {run: (*world).cloneCentre},
	"save-as-clone":    {run: (*world).saveAsClone},
	"take-bucket":      {run: (*world).takeBucketOver},
	"fail-bucket":      {run: (*world).failBucket},
	"lose-object":      {run: (*world).loseObject},
	"check-loss":       {run: (*world).checkLossFollowedUp},
	"undo-release":     {run: (*world).undoRelease},
	"lose-disk":        {run: (*world).loseDisk},
	"evicted":          {run: (*world).checkEvicted},
	"on-disk":          {run: (*world).checkOnDisk},
	"pruned":           {run: (*world).checkPruned},
	"check-images":     {run: (*world).checkImages},
	"check-unreadable": {run: (*world).checkUnreadable},
	"pull-with-break":  {run: (*world).pullThroughBreak},
	"copy-bucket":      {run: (*world).copyBucket},
	"move-bucket":      {run: (*world).moveBucket},
	"lose-upstream":    {run: (*world).loseUpstream},
	"compare":          {run: (*world).recordPulls},
}
