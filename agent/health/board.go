package health

import (
	"context"
	"encoding/json"
	"path/filepath"
	"time"

	"cistern/agent/api"
	"cistern/firmware/board"
	"cistern/firmware/hardware"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/retry"
)

// inspectBoard refreshes the board report every minute until ctx is canceled.
func (r *Reporter) inspectBoard(ctx context.Context) error {
	dataDisk := r.cfg.DataDisk.Device
	powerFail := LastPowerFail(r.config.Gateway.Data)
	journal := int64(0)
	wasUnderVoltage := false
	for {
		report := board.ReadReport("/")
		written := r.store.Stats().BytesWritten
		for i := range report.Disks {
			own := int64(0)
			if report.Disks[i].Device == dataDisk {
				own = written - journal
			}
			r.countWear(&report.Disks[i], report, own)
		}
		journal = written
		if report.Supply != nil {
			wasUnderVoltage = wasUnderVoltage || report.Supply.UnderVoltage
			report.Supply.UnderVoltageSinceStart = wasUnderVoltage
		}
		r.lastBoard.Store(&api.Board{Report: *report, DataOn: dataDisk, PowerFail: powerFail})
		if retry.Sleep(ctx, time.Minute) != nil {
			return nil
		}
	}
}

// countWear adds the bytes written to a disk since the last report, of which the journal wrote journal. The
// total is stored in the padding of the next commit, so it causes no extra write.
func (r *Reporter) countWear(d *hardware.Disk, report *hardware.Report, journal int64) {
	if d.ID() == "" {
		return
	}
	key := "wear/" + d.ID()
	state := r.store.State()
	var w board.Wear
	_ = json.Unmarshal(state.Get(key), &w) // a new disk has no total yet, and starts at 0
	before := w.Bytes
	w.Count(d, report, journal)
	if text, err := json.Marshal(&w); err == nil && w.Bytes != before {
		state.Put(key, text)
	}
}

// describeBoard returns the board's status, or nil before the first report.
func (r *Reporter) describeBoard() *api.Board {
	last := r.lastBoard.Load()
	if last == nil {
		return nil
	}
	b := *last
	b.Problems = r.cfg.Board.Problems()
	if r.config.Board.LED != (board.LED{}) {
		b.Pattern = r.cfg.Board.Shown().String()
	}
	return &b
}

// patternOf returns the LED pattern for the most severe active warning.
func patternOf(active []api.ActiveWarning) board.Pattern {
	worst := board.OK
	for _, w := range active {
		switch area := w.Code.Definition().Area; {
		case w.Severity == api.Failing:
			return board.Failing
		case w.Severity == api.Info:
		case area == api.AreaDisk:
			worst = max(worst, board.DiskProblem)
		case area == api.AreaSite:
			worst = max(worst, board.SiteProblem)
		case w.Code == api.UplinkDown:
			worst = max(worst, board.NoUplink)
		}
	}
	return worst
}

// PowerFile is the file that records the last power failure. The journal can't be used, because it is already
// closed by then.
const PowerFile = "power-fail.json"

// SavePowerFail records a power failure in the data directory, so that the status can show it.
func SavePowerFail(data string, p *api.PowerFail) error {
	return atomicfile.WriteJSON(filepath.Join(data, PowerFile), p)
}

// LastPowerFail returns the last power failure, or nil if there was none.
func LastPowerFail(data string) *api.PowerFail {
	p := new(api.PowerFail)
	if atomicfile.ReadJSON(filepath.Join(data, PowerFile), p) != nil {
		return nil
	}
	return p
}
