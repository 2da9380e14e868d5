"""Three replicas on small disks refuse new data before the disks are full, and keep serving."""

import base64
import contextlib
import itertools
import shutil
import signal
import subprocess
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest
from parcels import Parcel
from support.cluster import Cluster
from support.needs import require
from support.paths import CLASSES, CONCOORD

import concoord
from concoord._concoord import IS_PORTABLE
from concoord.exception import ObjectCrashedError, QuotaError
from concoord.proxy import Lock, Map

MIB = 1 << 20
MOUNT = "mount -t tmpfs -o size={mib}m small disk"


def program_after(script):
    """Return a command that runs `script` and then a replica, in a private mount namespace."""
    return "unshare", "--mount", "sh", "-c", f'{script} && exec "$@"', "-", *CONCOORD


class Depot(Cluster):
    """A cluster in which each replica mounts a small disk of its own."""

    def __init__(self, folder):
        super().__init__(folder, "--data-dir=disk/data", "-oparcels.Parcel", size=3)
        self.environment.clear()
        shutil.copy(CLASSES / "parcels.py", folder)
        (folder / "disk").mkdir()

    def open(self, mib, *options, mount=MOUNT, replicas=3):
        # A cluster is founded only by all replicas in -b.
        self.addresses, later = self.addresses[:replicas], self.addresses[replicas:]
        self.serve(range(replicas), *options, program=program_after(mount.format(mib=mib)))
        self.addresses += later
        self.session = self.enter_context(contextlib.closing(concoord.Session(self.bootstrap)))

    def parcel(self, name=""):
        return concoord.proxy_for(Parcel)(session=self.session, name=name)

    def fill_disk(self, n):
        filler = Path(f"/proc/{self.replicas[n].pid}/root{self.folder}/disk/filler")
        with contextlib.suppress(OSError), filler.open("ab", buffering=0) as file:
            while True:
                file.write(bytes(MIB))
        return filler

    def resize_disk(self, n, mib):
        enter = "nsenter", "--mount", f"--target={self.replicas[n].pid}"
        resize = "mount", "-o", f"remount,size={mib}m", self.folder / "disk"
        subprocess.run([*enter, *resize], check=True)

    def takes_data(self):
        return succeeds(Map(session=self.session, name="probe").put, 1, 1)

    def count_ready(self):
        return sum(bool(member.get("ready")) for member in self.status()["members"])

    def member_ids(self):
        return {member["id"] for member in self.status()["members"]}

    def check_locks(self, ready=3):
        for _ in range(20):
            with Lock(session=self.session):
                pass
        assert self.count_ready() >= ready


def succeeds(call, *args):
    with contextlib.suppress(QuotaError):
        call(*args)
        return True
    return False


@pytest.fixture
def depot(tmp_path):
    require("root")
    with Depot(tmp_path) as depot:
        yield depot


@contextlib.contextmanager
def writers_beyond_the_limit(write, threads=4):
    """Let threads write numbered batches until the cluster has refused them for five seconds.

    The block begins then, and the threads keep trying. It gets the numbers of the accepted batches.
    """
    numbers, written, stop = itertools.count(), [], threading.Event()
    times = {True: time.monotonic(), False: 0}

    def run():
        while not stop.is_set():
            number = next(numbers)
            is_written = succeeds(write, number)
            written.extend([number] * is_written)
            times[is_written] = time.monotonic()

    with ThreadPoolExecutor(threads) as pool:
        writers = [pool.submit(run) for _ in range(threads)]
        try:
            while times[False] < times[True] + 5 and not any(it.done() for it in writers):
                time.sleep(0.1)
            yield written
        finally:
            stop.set()
    assert [writer.result() for writer in writers] == [None] * threads


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("size", [100, 2000, 5000, 1_000_000])
def test_writers_are_refused_before_the_disks_are_full(depot, size):
    def names(batch):
        return [f"{batch}.{it}" for it in range(max(1, min(500, 200_000 // size)))]

    depot.open(512)
    members = depot.member_ids()
    with writers_beyond_the_limit(lambda it: depot.parcel().pack_all(names(it), size)) as written:
        # Under full load, one follower's worker may be too far behind to be ready.
        depot.check_locks(ready=2)
        assert depot.parcel("0.0").look() == bytes(size)
    depot.until(lambda: depot.count_ready() == 3, seconds=600)
    assert depot.member_ids() == members
    for log in map(depot.log, range(3)):
        assert "the store can't be written" not in log
        assert "has used the reserve" not in log
    assert depot.status()["quotas"]["stored"]["used"] > 128 * MIB
    assert not depot.takes_data()
    for batch in written[: len(written) // 4]:
        if not succeeds(depot.parcel().remove_all, names(batch)):
            assert all(concoord.remove(depot.parcel(name)) for name in names(batch))
    depot.until(lambda: succeeds(depot.parcel("new").pack, size))
    depot.compare()


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("count", "size"), [(100, 2100), (1, 200_000)])
def test_container_that_has_filled_the_disks_can_be_cleared(depot, count, size):
    depot.open(512)
    items = Map(session=depot.session)

    def write(batch):
        items.update({f"{batch}.{it}": bytes(size) for it in range(count)})

    with writers_beyond_the_limit(write):
        depot.check_locks()
    items.clear()
    depot.until(depot.takes_data)


def open_with_leader(depot, leader_mib, *options):
    """Start the cluster with a leader whose disk has `leader_mib`. The followers have 512 MiB."""
    depot.open(512, *options)
    depot.resize_disk(0, leader_mib)
    depot.ask("members", "lead", depot.addresses[0])


@pytest.mark.long
@pytest.mark.parametrize("leader_mib", [512, 8192])
def test_log_leaves_space_for_the_verdict_on_a_hanging_method(depot, leader_mib):
    open_with_leader(depot, leader_mib, "--apply-timeout=15s")
    replace_value_behind_a_hanging_method(depot)
    depot.check_locks()


@pytest.mark.long
def test_small_backlog_causes_no_refusal_while_the_stores_catch_up(depot):
    depot.open(512, "--apply-timeout=15s", "--backlog-limit=50MiB")
    items = replace_value_behind_a_hanging_method(depot)
    for _ in range(50):
        items.put(1, bytes(MIB))
    check_that_backlog_fits(depot, items, 1)


def replace_value_behind_a_hanging_method(depot):
    items = Map(session=depot.session)
    with ThreadPoolExecutor() as pool:
        hanging = pool.submit(depot.parcel().hang)
        # Each `put` returns the old value of 1 MiB. The replicas must keep all these replies, since
        # the session can't acknowledge them while its earlier call still hangs.
        while not hanging.done():
            items.put(1, bytes(MIB))
    assert isinstance(hanging.exception(), ObjectCrashedError)
    return items


def add_batch(items, count, size):
    prefix = uuid.uuid4()
    return succeeds(items.update, {f"{prefix}.{it}": bytes(size) for it in range(count)})


def check_that_backlog_fits(depot, items, size):
    # Save a backup of each replica. That succeeds only once its store has absorbed the whole log.
    for n, address in enumerate(depot.addresses):
        depot.output("snapshot", "save", f"backup{n}", "-b", address)
    depot.check_locks()
    assert items.size() == size
    items.clear()
    depot.until(depot.takes_data)
    depot.compare()
    assert not any("the log grows until there is space" in depot.log(n) for n in range(3))


@pytest.mark.long
@pytest.mark.parametrize(("count", "size"), [(500, 2100), (5, 200_000)])
def test_container_that_grows_while_a_method_hangs_fits(depot, count, size):
    def write_until_the_verdict():
        while not hanging.done():
            accepted.append(add_batch(items, count, size))

    depot.open(512, "--apply-timeout=15s", "--backlog-limit=50MiB")
    items = Map(session=depot.session)
    accepted = []
    with ThreadPoolExecutor(9) as pool:
        hanging = pool.submit(depot.parcel().hang)
        for writer in [pool.submit(write_until_the_verdict) for _ in range(8)]:
            writer.result()
    assert isinstance(hanging.exception(), ObjectCrashedError)
    check_that_backlog_fits(depot, items, count * len(accepted))
    assert all(accepted)


@pytest.mark.long
def test_writes_behind_a_hanging_method_are_taken_as_in_release_2_2(depot):
    depot.open(512, "--apply-timeout=40s")
    with ThreadPoolExecutor() as pool, concoord.Session(depot.bootstrap, timeout=8) as impatient:
        items = Map(session=impatient)
        hanging = pool.submit(depot.parcel().hang)
        for number in range(100):
            items.put(number, bytes(MIB))
        assert not hanging.done()
    check_that_backlog_fits(depot, Map(session=depot.session), 100)


@pytest.mark.long
def test_etcd_lease_outlives_a_longer_wait_for_a_hanging_method(depot):
    def ask(path, **fields):
        return httpx.post(f"http://{depot.host}:23790/v3/{path}", json=fields, timeout=60).json()

    def renew():
        # A renewal that waits too long gets an error instead of a result, as it would from etcd.
        if answer := ask("lease/keepalive", ID=lease).get("result"):
            assert answer["TTL"] == str(seconds)
            renewals.append(time.monotonic())
        return answer

    def write_until_the_verdict():
        while not hanging.done():
            items.put(1, bytes(MIB))

    def has_key():
        answer = ask("kv/range", key=key)
        assert "header" in answer
        return "kvs" in answer

    depot.options += ("--etcd={host}:2379{n}", "--etcd-anonymous")
    depot.open(512, "--apply-timeout=20s", "--backlog-limit=50MiB")
    items = Map(session=depot.session)
    seconds = 8
    key = base64.b64encode(b"leased").decode()
    lease = ask("lease/grant", TTL=seconds)["ID"]
    ask("kv/put", key=key, lease=lease)
    renewals = []
    with ThreadPoolExecutor() as pool:
        hanging = pool.submit(depot.parcel().hang)
        writer = pool.submit(write_until_the_verdict)
        while not hanging.done():
            renew()
            time.sleep(0.5)
        depot.until(renew)
        writer.result()
    assert isinstance(hanging.exception(), ObjectCrashedError)
    assert max(later - earlier for earlier, later in itertools.pairwise(renewals)) > seconds
    assert has_key()
    depot.until(lambda: not has_key())


@pytest.mark.long
@pytest.mark.parametrize(("count", "size"), [(500, 2100), (5, 200_000)])
def test_room_ends_while_the_changes_beside_an_unsaved_object_still_fit(depot, count, size):
    depot.open(512)
    depot.parcel().pack_generator()
    items = Map(session=depot.session)
    batches = 0
    while depot.metrics(0)["concoord_disk_room_bytes"] > 0:
        assert add_batch(items, count, size)
        batches += 1
    assert batches > 32
    depot.parcel().pack(1)
    check_that_backlog_fits(depot, items, count * batches)
    depot.until(lambda: depot.metrics(0)["concoord_disk_room_bytes"] > 200 * MIB)


@pytest.mark.long
@pytest.mark.parametrize(("writes", "keys"), [(196, 196), (400, 1)])
def test_writes_beside_an_unsaved_object_are_taken_as_in_release_2_2(depot, writes, keys):
    depot.open(512)
    depot.parcel().pack_generator()
    items = Map(session=depot.session)
    for number in range(writes):
        items.put(number % keys, bytes(MIB))
    depot.parcel().pack(1)
    check_that_backlog_fits(depot, items, keys)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_more_space_revives_a_cluster_whose_log_has_filled_the_disks(depot):
    def write_until_stopped():
        while not stop.is_set():
            accepted.append(add_batch(items, 500, 2100))

    depot.open(512)
    depot.parcel().pack_generator()
    items = Map(session=depot.session)
    accepted = []
    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write_until_stopped)
        try:
            depot.until(lambda: sum("has not confirmed" in depot.log(n) for n in range(3)) >= 2)
        finally:
            stop.set()
            for n in range(3):
                depot.resize_disk(n, 2048)
        writer.result()
    depot.parcel().pack(1)
    # Repeat the command, because this checkpoint may take longer than the command's timeout.
    depot.until(lambda: not depot.run("snapshot", "save", "all", "-b", depot.bootstrap).returncode)
    check_that_backlog_fits(depot, items, 500 * sum(accepted))


def fill_with_uploads(depot, prefix, threads, ready=3):
    def upload(number):
        depot.parcel(f"{prefix}{number}").pack(bytes(500_000))

    with writers_beyond_the_limit(upload, threads) as written:
        depot.check_locks(ready)
    return [depot.parcel(f"{prefix}{number}") for number in written]


@pytest.mark.long
@pytest.mark.timeout(600)
def test_burst_into_free_pages_fits_into_the_reserve(depot):
    depot.open(512)
    parcels = fill_with_uploads(depot, "old", 4)
    for n in range(3):
        depot.fill_disk(n)
    assert all(map(concoord.remove, parcels))
    depot.until(depot.takes_data)
    # 200 uploads at once are 100 MB, more log than a leader keeps. So one follower may fall too far
    # behind, and have to join again.
    parcels = fill_with_uploads(depot, "new", 200, ready=2)
    depot.until(lambda: depot.count_ready() == 3)
    depot.compare()
    assert len(parcels) > 100
    assert all(map(concoord.remove, parcels))
    depot.until(depot.takes_data)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_replica_catches_up_although_two_states_do_not_fit(depot):
    depot.open(512)
    parcels = fill_with_uploads(depot, "", 4)
    depot.replicas[2].send_signal(signal.SIGSTOP)
    # The leader sends the paused replica at most 256 appends. Use them up with refused calls, or
    # the replica would get removals when it resumes, and free its disk.
    assert not any(depot.takes_data() for _ in range(300))
    assert all(map(concoord.remove, parcels))
    depot.until(depot.takes_data)
    for parcel in parcels:
        succeeds(parcel.pack, bytes(499_999))
    depot.replicas[2].send_signal(signal.SIGCONT)
    depot.until(lambda: "restarts as a new member" in depot.log(2))
    depot.until(lambda: depot.count_ready() == 3)
    depot.compare()
    depot.kill(0)
    assert parcels[0].look() == bytes(499_999)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_replica_catches_up_although_free_pages_fill_its_disk(depot):
    depot.open(512)
    depot.ask("members", "lead", depot.addresses[0])
    parcels = fill_with_uploads(depot, "", 4)
    assert all(map(concoord.remove, parcels))
    depot.until(lambda: min(it["room"] for it in depot.status()["disks"].values()) > 200 * MIB)
    depot.replicas[2].send_signal(signal.SIGSTOP)
    depot.fill_disk(2)
    # As in the previous test, use up the 256 appends that the leader sends to a paused replica.
    assert all(depot.takes_data() for _ in range(300))
    for parcel in parcels[:300]:
        parcel.pack(bytes(500_000))
    depot.replicas[2].send_signal(signal.SIGCONT)
    depot.until(lambda: "restarts as a new member" in depot.log(2))
    depot.until(lambda: depot.count_ready() == 3)
    depot.compare()


@pytest.mark.long
@pytest.mark.timeout(600)
def test_replica_joins_again_after_its_reserve_is_used_up(depot):
    depot.open(512, "--history=0")
    depot.ask("members", "lead", depot.addresses[0])
    parcels = [depot.parcel(str(it)) for it in range(200)]
    for parcel in parcels:
        parcel.pack(bytes(500_000))
    depot.until(lambda: depot.status()["quotas"]["stored"]["used"] > 90 * MIB)
    turns = itertools.cycle(parcels)
    while "the store can't be written" not in depot.log(2):
        depot.fill_disk(2)
        next(turns).pack(bytes(500_001))
    depot.fill_disk(2)
    while "restarts as a new member" not in depot.log(2):
        next(turns).pack(bytes(500_002))
    # Remove most data, so that the state fits the freed space together with a new log and reserve.
    assert all(map(concoord.remove, parcels[10:]))
    depot.until(lambda: depot.count_ready() == 3)
    assert "deleting the discarded state" in depot.log(2)
    depot.compare()


@pytest.mark.long
@pytest.mark.timeout(600)
# With each size, the failed attempts to join stop at another point of the write-ahead log, and so
# leave another amount of free space.
@pytest.mark.parametrize("free_mib", [104, 116, 132, 136, 150])
def test_replica_joins_once_the_data_fits_its_disk(depot, free_mib):
    depot.open(512, "--history=0", replicas=2)
    parcels = [depot.parcel(str(it)) for it in range(200)]
    for parcel in parcels:
        parcel.pack(bytes(500_000))
    script = f"{MOUNT.format(mib=512)} && fallocate --length {512 - free_mib}M disk/filler"
    depot.launch(2, "replica", "-b", depot.bootstrap, "--history=0", program=program_after(script))
    depot.until(lambda: depot.log(2).count("no space for a snapshot") >= 3)
    assert all(map(concoord.remove, parcels[10:]))
    # A backup forces a checkpoint, so that the next snapshot is small.
    depot.output("snapshot", "save", "backup", "-b", depot.addresses[depot.leader()])
    depot.until(lambda: depot.count_ready() == 3)
    members = depot.member_ids()
    # The new member must also have room for its log.
    for parcel in parcels[:10] * 30:
        parcel.pack(bytes(500_001))
    depot.until(lambda: depot.count_ready() == 3)
    depot.compare()
    assert depot.member_ids() == members


@pytest.mark.long
def test_reserve_carries_the_log_while_other_files_fill_the_disks(depot):
    depot.open(512)
    depot.parcel("old").pack(10)
    fillers = [depot.fill_disk(0)]
    depot.until(lambda: "its disk is nearly full" in depot.ask("status"))
    assert depot.metrics(0)["concoord_disk_room_bytes"] == 0
    assert depot.status()["disks"][depot.addresses[1]]["room"] > 300 * MIB
    assert depot.takes_data()
    fillers += map(depot.fill_disk, (1, 2))
    depot.until(lambda: not depot.takes_data())
    assert "DISKS NEARLY FULL" in depot.ask("status")
    # Refused calls are written to the log, too. These 60 MiB need several new log segments.
    for _ in range(30):
        with pytest.raises(QuotaError, match="disks of the cluster are nearly full"):
            Map(session=depot.session).put(1, bytes(2 * MIB))
    depot.check_locks()
    assert depot.parcel("old").look() == bytes(10)
    assert concoord.remove(depot.parcel("old"))
    depot.ask("snapshot", "save", "backup")
    fillers[0].unlink()
    fillers[1].unlink()
    depot.until(depot.takes_data)
    # Without replica 0, the quorum needs replica 2, whose disk is still full.
    depot.kill(0)
    depot.until(lambda: not depot.takes_data())


def test_margin_can_be_chosen(depot):
    depot.open(512, "--disk-margin=1GiB")
    depot.until(lambda: not depot.takes_data())


@pytest.mark.long
@pytest.mark.timeout(600)
def test_slow_backup_ends_before_its_changes_fill_the_disk(depot):
    depot.open(512)
    names = [str(name) for name in range(100)]
    depot.parcel().pack_all(names, MIB // 2)
    # Without a temporary folder, the command can't buffer the backup. So the backup advances only
    # as fast as this test reads it.
    depot.environment["TMPDIR"] = str(depot.folder / "missing")
    words = "snapshot", "save", "-", "-b", depot.addresses[0]
    save = depot.spawn("save", *CONCOORD, *words, text=False)
    for turn in itertools.count():
        if not save.stdout.read(MIB // 4):
            break
        # Large entries cause checkpoints, however fast the replicas are.
        Map(session=depot.session).put(turn % 10, bytes(2 * MIB))
        time.sleep(0.2)
    assert "the disk has no space for the changes" in depot.log("save")
    depot.check_locks()
    depot.until(lambda: not depot.run("snapshot", "save", "backup", *words[3:]).returncode)


@pytest.mark.long
def test_upgrade_first_checks_the_space_for_its_copy(depot):
    depot.open(512)
    depot.parcel().pack_all([str(name) for name in range(20)], MIB // 2)
    depot.ask("snapshot", "save", "backup")
    filler = depot.fill_disk(0)
    depot.until(lambda: "its disk is nearly full" in depot.ask("status"))
    # That status may come from a measurement while the filler file was still growing. Wait for the
    # final measurement, in which only the replica's reserve is free.
    depot.until(lambda: depot.metrics(0)["concoord_disk_free_bytes"] < 70 * MIB)
    with (depot.folder / "parcels.py").open("a") as file:
        file.write("\n    def __concoord_migrate__(self):\n        pass\n")
    refused = depot.run("upgrade", "parcels.Parcel", "-b", depot.bootstrap)
    assert f"copies 10.0 MiB of objects, and the disk of {depot.addresses[0]}" in refused.stderr
    filler.unlink()
    depot.until(lambda: "nearly full" not in depot.ask("status"))
    assert "upgraded" in depot.ask("upgrade", "parcels.Parcel")


def test_leader_whose_disk_is_filled_hands_over(depot):
    depot.open(96)
    depot.ask("members", "lead", depot.addresses[0])
    depot.fill_disk(0)
    longest = 0
    for number in range(24):
        start = time.monotonic()
        depot.parcel(str(number)).pack(bytes(MIB))
        longest = max(longest, time.monotonic() - start)
    print(f"the longest call took {longest:.2f} s")
    depot.until(lambda: "its disk is full, unlike another: transferring" in depot.log(0))
    assert "has not confirmed a write" not in depot.log(0).partition("transferring")[0]


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.skipif(IS_PORTABLE, reason="only Linux can turn copy-on-write off")
def test_full_btrfs_ends_no_replica(depot):
    require("mkfs.btrfs")
    create = "truncate -s {mib}M image$$ && mkfs.btrfs -q image$$ >/dev/null"
    depot.open(768, mount=f"{create} && mount -o loop image$$ disk")
    depot.parcel("old").pack(10)
    fillers = [depot.fill_disk(n) for n in range(3)]
    depot.until(lambda: not depot.takes_data())
    for _ in range(10):
        depot.check_locks()
    assert concoord.remove(depot.parcel("old"))
    for filler in fillers:
        filler.unlink()
    depot.until(depot.takes_data)
    depot.compare()
