package mosquitto

import (
	"bytes"
	"fmt"
	"regexp"

	"cistern/bridge/auth/acl"
)

// tabBeforeTopic matches a rule such as "topic read<TAB>a/b". The gateway reads it as it was meant, but for Mosquitto the access
// word is a part of the topic, so the rule allows nothing that a client could use.
var tabBeforeTopic = regexp.MustCompile(`(?m)^ *(topic|pattern) +(read|write|readwrite)\t+\S+\s*$`)

// checkACL returns an error unless an ACL file is valid, and allows no more at a gateway than at a Mosquitto.
func checkACL(f namedFile) error {
	if err := acl.Check(f.path, f.content); err != nil {
		return err
	}
	if at := tabBeforeTopic.FindIndex(f.content); at != nil {
		line := 1 + bytes.Count(f.content[:at[0]], []byte("\n"))
		return fmt.Errorf("%s:%d: Mosquitto does not take the tab for a separator, so this rule has had no effect", f.path, line)
	}
	return nil
}
