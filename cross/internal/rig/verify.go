package rig

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"

	"cistern/agent/verify"
)

// Verify runs `cistern verify --json`. It returns an error if the command prints no result, or if its exit status
// contradicts its outcome.
func (b Binaries) Verify(ctx context.Context, args ...string) (r verify.Result, err error) {
	cmd := exec.CommandContext(ctx, b.Cistern, append([]string{"verify", "--json"}, args...)...)
	stderr := &tail{max: maxOutputBytes}
	cmd.Stderr = stderr
	out, failure := cmd.Output()
	err = json.Unmarshal(out, &r)
	status, ok := map[verify.Outcome]int{verify.Complete: 0, verify.Faulty: 4, verify.Unproven: 8}[r.Outcome]
	if err != nil || !ok || cmd.ProcessState.ExitCode() != status {
		return r, errors.Join(fmt.Errorf("cistern verify: %s\n%s%s", cmd.ProcessState, out, stderr), failure, err)
	}
	return r, nil
}
