//go:build linux && amd64 && !short

package containerd_test

import (
	"debug/elf"
	"encoding/binary"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// newProgram32 returns a statically linked program for 32-bit x86 that exits with code 0.
func newProgram32(t *testing.T) []byte {
	t.Helper()

	const address, headerSize, segmentSize = 0x8048000, 52, 32

	code := []byte{0xb8, 1, 0, 0, 0, 0x31, 0xdb, 0xcd, 0x80} // mov $1, %eax; xor %ebx, %ebx; int $0x80
	size := uint32(headerSize + segmentSize + len(code))
	header := elf.Header32{
		Ident:     [16]byte{0x7f, 'E', 'L', 'F', 1, 1, 1},
		Type:      uint16(elf.ET_EXEC),
		Machine:   uint16(elf.EM_386),
		Version:   1,
		Entry:     address + headerSize + segmentSize,
		Phoff:     headerSize,
		Ehsize:    headerSize,
		Phentsize: segmentSize,
		Phnum:     1,
	}
	segment := elf.Prog32{
		Type:   uint32(elf.PT_LOAD),
		Vaddr:  address,
		Filesz: size,
		Memsz:  size,
		Flags:  uint32(elf.PF_R | elf.PF_X),
	}

	var program []byte

	for _, part := range []any{header, segment, code} {
		var err error
		if program, err = binary.Append(program, binary.LittleEndian, part); err != nil {
			t.Fatal(err)
		}
	}

	return program
}

func Test32BitPrograms(t *testing.T) {
	p := newPod(t)
	program := newProgram32(t)
	file := filepath.Join(t.TempDir(), "program")

	if err := os.WriteFile(file, program, 0o755); err != nil {
		t.Fatal(err)
	}

	if err := exec.CommandContext(t.Context(), file).Run(); err != nil {
		t.Skipf("the kernel runs no 32-bit programs: %v", err)
	}

	c := p.container("script")
	c.Image = p.importImage("", regular("start", "#!/opt/old\n"), regular("opt/old", string(program)))
	c.Command = []string{"/start"}
	p.start(c)

	if got := p.exit(c.ID).Code; got != 0 {
		t.Errorf("got exit code %d, want 0: %s", got, p.output(c))
	}
}
