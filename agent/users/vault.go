package users

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"
	"os"
	"sync"
	"time"

	"cistern/gossip/atomicfile"
)

// vault is a file with proofs of checked passwords. A proof is a keyed hash that is fast to check.
// So thousands of devices can reconnect after a power cut without a slow check for each.
//
// The proofs must not help a thief of the card to guess passwords. So the card does not have their
// key in readable form. The key consists of vaultParts parts. Each user's entry has one part,
// encrypted with that user's password; decrypting it is as slow as a check. When one user for each
// part has logged in, the key is known, and all other passwords are checked fast. A thief would
// first have to guess the passwords of vaultParts users the slow way.
type vault struct {
	path   string
	opened func() // called when the key becomes known

	mu      sync.Mutex
	key     []byte // of the proofs; nil until enough users have logged in
	parts   [vaultParts][]byte
	seal    [16]byte // hash of the key, to check it
	entries map[[8]byte]vaultEntry
	fresh   []freshPassword // checked passwords without an entry
	saver   *time.Timer     // runs save; nil before the first fresh password
	slow    int             // number of slow checks
}

// vaultEntry is the entry of one password in the file.
type vaultEntry struct {
	ID    [8]byte // of its hash
	Part  uint8
	Share [32]byte // the part, encrypted
	Proof [16]byte
}

// freshPassword is a checked password without an entry.
type freshPassword struct {
	h        hash
	password []byte
}

const (
	vaultParts = 16               // users whose passwords are needed for the key
	vaultMin   = 4 * vaultParts   // with fewer users, slow checks don't take long in all
	vaultPause = 30 * time.Second // from the last fresh password until save
	vaultMagic = "cistern passwords 1\n"
)

// slowCheck is the shortest duration of a slow check. Only passwords with a slow check need an entry.
var slowCheck = time.Millisecond

// openVault reads a vault. If the file is missing or damaged, the vault is empty.
func openVault(path string) *vault {
	v := &vault{path: path, opened: func() {}, entries: map[[8]byte]vaultEntry{}}
	text, err := os.ReadFile(path)
	if err != nil || !bytes.HasPrefix(text, []byte(vaultMagic)) || len(text) < len(vaultMagic)+len(v.seal) {
		return v
	}
	text = text[len(vaultMagic):]
	all := make([]vaultEntry, (len(text)-copy(v.seal[:], text))/binary.Size(vaultEntry{}))
	if binary.Read(bytes.NewReader(text[len(v.seal):]), binary.LittleEndian, all) != nil {
		return v
	}
	for _, e := range all {
		v.entries[e.ID] = e
	}
	return v
}

// has reports whether password has a valid proof.
func (v *vault) has(h hash, password []byte) bool {
	if v == nil {
		return false
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	e, known := v.entries[idOf(h)]
	return known && v.key != nil && subtle.ConstantTimeCompare(e.Proof[:], v.prove(h, password)) == 1
}

// matches checks a password the slow way, and passes a right one to learn.
func (v *vault) matches(h hash, password []byte) bool {
	if v == nil {
		return h.matches(password)
	}
	began := time.Now()
	ok := h.matches(password)
	if time.Since(began) < slowCheck {
		return ok
	}
	v.mu.Lock()
	v.slow++
	v.mu.Unlock()
	if ok {
		v.learn(h, password)
	}
	return ok
}

// learn decrypts the part of the key in the password's entry if that part is missing. If the
// password has no entry, save will make one.
func (v *vault) learn(h hash, password []byte) {
	v.mu.Lock()
	e, known := v.entries[idOf(h)]
	if !known {
		if len(v.fresh) < proofsMax {
			v.fresh = append(v.fresh, freshPassword{h, bytes.Clone(password)})
		}
		if v.saver == nil {
			v.saver = time.AfterFunc(vaultPause, v.save)
		} else {
			v.saver.Reset(vaultPause)
		}
	}
	isNeeded := known && v.key == nil && int(e.Part) < vaultParts && v.parts[e.Part] == nil
	v.mu.Unlock()
	if !isNeeded {
		return
	}
	part := xor(e.Share[:], pad(h, password))
	v.mu.Lock()
	v.parts[e.Part] = part
	v.open()
	isOpen := v.key != nil
	v.mu.Unlock()
	if isOpen {
		v.opened()
	}
}

// open computes the key if all parts are known. mu is held.
func (v *vault) open() {
	sum := sha256.New()
	for _, part := range v.parts {
		if part == nil {
			return
		}
		sum.Write(part)
	}
	key := sum.Sum(nil)
	if v.seal != sealOf(key) { // the file is damaged
		v.parts = [vaultParts][]byte{}
		clear(v.entries)
		return
	}
	v.key = key
}

// save makes entries for the fresh passwords and writes the file. It is as slow as their checks.
func (v *vault) save() {
	v.mu.Lock()
	fresh := v.fresh
	v.fresh = nil
	if v.key == nil && (len(fresh) < vaultMin || len(fresh) < len(v.entries)) {
		v.fresh = fresh // wait for more users, or for those with the missing parts
		v.mu.Unlock()
		return
	}
	if v.key == nil || len(v.entries)+len(fresh) > proofsMax {
		v.renew()
	}
	v.mu.Unlock()
	for i, f := range fresh {
		began := time.Now()
		e := vaultEntry{ID: idOf(f.h), Part: uint8(i % vaultParts)}
		copy(e.Share[:], pad(f.h, f.password))
		v.mu.Lock()
		copy(e.Share[:], xor(e.Share[:], v.parts[e.Part]))
		copy(e.Proof[:], v.prove(f.h, f.password))
		v.entries[e.ID] = e
		v.mu.Unlock()
		clear(f.password)
		time.Sleep(time.Since(began)) // use half of a core at most
	}
	_ = atomicfile.WriteBytes(v.path, v.encode()) // without the file, passwords are checked the slow way
}

// renew makes a new key and deletes all entries. mu is held.
func (v *vault) renew() {
	sum := sha256.New()
	for i := range v.parts {
		v.parts[i] = make([]byte, sha256.Size)
		_, _ = rand.Read(v.parts[i])
		sum.Write(v.parts[i])
	}
	v.key = sum.Sum(nil)
	v.seal = sealOf(v.key)
	clear(v.entries)
}

func (v *vault) encode() []byte {
	v.mu.Lock()
	defer v.mu.Unlock()
	var b bytes.Buffer
	b.WriteString(vaultMagic)
	b.Write(v.seal[:])
	for _, e := range v.entries {
		_ = binary.Write(&b, binary.LittleEndian, e)
	}
	return b.Bytes()
}

// prove returns the proof of a password. mu is held.
func (v *vault) prove(h hash, password []byte) []byte {
	m := hmac.New(sha256.New, v.key)
	m.Write([]byte(h.text + ":"))
	m.Write(password)
	return m.Sum(nil)[:16]
}

func sealOf(key []byte) [16]byte {
	sum := sha256.Sum256(append([]byte("seal"), key...))
	return [16]byte(sum[:])
}

func idOf(h hash) [8]byte {
	sum := sha256.Sum256([]byte(h.text))
	return [8]byte(sum[:])
}

// pad returns the bytes that encrypt a user's part of the key. Computing them is as slow as a
// check, and needs the password: the hash in the password file is not enough.
func pad(h hash, password []byte) []byte {
	sum := sha256.Sum256(h.key(append([]byte("vault\x00"), password...)))
	return sum[:]
}

func xor(a, b []byte) []byte {
	out := make([]byte, len(a))
	subtle.XORBytes(out, a, b)
	return out
}
