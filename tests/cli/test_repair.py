"""`concoord objects restore`."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from savings import Account
from support.bank import ACCOUNT, Bank

import concoord
from concoord._client.remote_existence import proxy_parts
from concoord.exception import AccessDeniedError, ObjectRemovedError


def found(bank, index, *values):
    return [it["name"] for it in bank.json("objects", "find", f"Account.{index}", *values)]


@pytest.mark.long
def test_objects_come_back_on_all_replicas_and_others_keep_their_changes(tmp_path):
    with Bank(tmp_path / "bank", size=3) as bank:
        bank.open()
        for name in "a1", "a2", "a3", "b":
            bank[name].book(5, "first")
            bank[name].book_later(3600, 1)
        selection = "Account", "--prefix=a", "--at", bank.archived()
        bank["a1"].wreck()
        concoord.remove(bank["a2"])
        bank["b"].book(1)

        shown = bank.repair(*selection, "--dry-run").stdout
        assert '"a1" would change\n  balance: 0 → 105\n  entries.0: (absent) → {' in shown
        assert '"a2" would be created again' in shown
        assert '"a3" is unchanged' in shown
        assert bank["a1"].summary() == (0, [])

        done = bank.repair(*selection)
        assert (done.returncode, "is not undone" in done.stderr) == (0, True), done
        assert "Restored leases are valid again" in done.stderr
        assert "restore" in bank.ask("objects", "history", "Account", "a1")
        bank["a1"].book(0)
        bank.compare()
        bank.archived()
        bank.restart()
        summaries = [bank[name].summary() for name in ("a1", "a2", "a3", "b")]
        assert summaries == [(105, [5, 0]), (105, [5]), (105, [5]), (106, [5, 1])]
        assert found(bank, "by_balance", "105") == ["a1", "a2", "a3"]
        assert len(found(bank, "by_balance")) == 4
        for name in "a1", "a2":
            assert len(bank.json("objects", "show", "Account", name)["timers"]) == 1


@pytest.mark.long
def test_objects_and_items_are_migrated_to_changed_and_renamed_classes(bank):
    bank["a"].book(5)
    bank.ask("snapshot", "save", "backup")
    bank["a"].wreck()
    bank.edit("    amount: int\n    note: str", "    note: str\n    amount: int\n    fee: int = 2")
    bank.edit("[it.amount for", "[it.amount + it.fee for")
    bank.edit("Account", "Wallet")
    bank.ask("upgrade", "savings.Wallet", "--rename", f"{ACCOUNT}=savings.Wallet")
    (bank.folder / "savings.py").unlink()
    words = "objects", "restore", "Wallet", "--stdin", "--backup=backup", "-b", bank.bootstrap
    process = bank.spawn("repair", *bank.program, *words, "--skip-missing")
    assert process.communicate("a\n\nnew\n")[0] == '"a" is restored\n', bank.logs()
    assert (process.returncode, '"new" is not in the backup' in bank.log("repair")) == (0, True)
    assert bank["a"].summary() == (105, [7])


def test_names_on_standard_input_stay_exactly_as_they_are(bank):
    odd = ["\ufeffada", "ada\r", "ada\x1a", "\ufeff\ufeffada"]
    for name in "ada", *odd:
        bank[name].book(1)
    bank.ask("snapshot", "save", "backup")
    for name in "ada", *odd:
        bank[name].book(2)
    words = "objects", "restore", "Account", "--stdin", "--backup=backup", "-b", bank.bootstrap
    process = bank.spawn("repair", *bank.program, *words)
    process.communicate("\n".join(odd) + "\n")
    assert process.returncode == 0, bank.log("repair")
    assert [bank[name].summary() for name in odd] == [(101, [1])] * len(odd)
    assert bank["ada"].summary() == (103, [1, 2])


def test_each_object_is_restored_whole_or_not_at_all(bank):
    for name in "abc":
        bank[name].set_email(name)
        bank[name].book(1)
    at = bank.archived()
    for name, email in ("a", "x"), ("b", "a"), ("c", "y"), ("other", "c"):
        bank[name].set_email(email)
        bank[name].book(2)
    done = bank.repair("Account", *"abc", "--at", at, "--json")
    outcomes = {it["name"]: it["outcome"] for it in json.loads(done.stdout)}
    assert outcomes["a"] == outcomes["b"] == "is restored"
    assert "DuplicateError" in outcomes["c"]
    assert '(taken by ["other"])' in outcomes["c"]
    assert done.returncode != 0
    assert bank["c"].summary() == (103, [1, 2])
    assert found(bank, "by_email") == ["a", "b", "other", "c"]


@pytest.mark.long
def test_objects_that_have_exchanged_unique_keys_come_back_together(tmp_path):
    with Bank(tmp_path / "bank", size=3) as bank:
        bank.open()
        for name in "abcdef":
            bank[name].set_email(name)
            bank[name].book(1)
        at = bank.archived()
        for name in "abcdef":
            bank[name].set_email(None)
            bank[name].wreck()
        for name, email in zip("abcde", "badec", strict=True):
            bank[name].set_email(email)
        done = bank.repair("Account", *"abcdef", "--at", at)
        assert done.returncode == 0, done
        assert done.stdout.count("is restored") == 6
        bank.compare()
        bank.restart()
        assert [found(bank, "by_email", name) for name in "abcdef"] == [[it] for it in "abcdef"]
        assert [bank[name].summary() for name in "abcdef"] == [(101, [1])] * 6


@pytest.mark.long
@pytest.mark.parametrize("damage", [concoord.remove, lambda account: account.wreck()])
def test_large_object_comes_back_in_parts(bank, damage):
    for amount in range(6):
        bank["a"].book(amount, "x" * 900_000)
        bank["a"].keep(bytes([amount]) * 900_000)
    at = bank.archived()
    damage(bank["a"])
    assert "would fail" not in bank.repair("Account", "a", "--at", at, "--dry-run").stdout
    done = bank.repair("Account", "a", "--at", at)
    assert done.returncode == 0, done
    bank["a"].book(6)
    bank.archived()
    bank.restart()
    assert bank["a"].summary() == (121, list(range(7)))
    assert bank["a"].keep(b"") == 6 * 900_000


def fail_to_restore_in_parts(bank):
    """Return a function that tells whether the cluster still stores the parts."""
    marker = "only in the backup"
    bank["a"].set_email("a")
    for _ in range(5):
        bank["a"].book(1, marker * 50_000)
    bank.ask("snapshot", "save", "backup")
    bank["a"].set_email(None)
    bank["a"].wreck()
    bank["b"].set_email("a")
    words = "objects", "restore", "Account", "a", "--backup=backup", "-b", bank.bootstrap
    assert "DuplicateError" in bank.run(*words).stdout
    assert bank["a"].summary() == (0, [])

    def is_stored():
        bank.ask("snapshot", "save", "now")
        return bool(bank.files_with(marker, "now"))

    assert is_stored()
    return is_stored


def test_parts_of_a_restore_that_has_failed_stay_hidden_and_go_with_an_erasure(bank):
    is_stored = fail_to_restore_in_parts(bank)
    bank.ask("objects", "remove", "Account", "a", "--erase")
    bank.until(lambda: not is_stored())


@pytest.mark.long
def test_parts_of_a_restore_that_has_failed_expire_after_an_hour(tmp_path):
    def set_clock(minutes):
        (tmp_path / "later").write_text(str(minutes * 60_000))
        (tmp_path / "later").replace(tmp_path / "clock")

    set_clock(0)
    with Bank(tmp_path / "bank", interval=None) as bank:
        bank.environment["CONCOORD_TEST_CLOCK"] = str(tmp_path / "clock")
        bank.open()
        is_stored = fail_to_restore_in_parts(bank)
        set_clock(55)
        bank.ask("call", "--class=Account", "--name=b", "book", "[1]")
        assert is_stored()
        set_clock(61)
        bank.until(lambda: not is_stored())


def test_restored_object_has_no_holders_and_no_waiters(bank):
    bank["a"].acquire()
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(bank["a"].acquire)
        bank.until(lambda: bank.json("objects", "show", "Account", "a")["waiters"])
        assert bank.repair("Account", "a", "--at", bank.archived()).returncode == 0
        with pytest.raises(ObjectRemovedError):
            waiting.result()
        assert not bank.json("objects", "show", "Account", "a")["holders"]
        pool.submit(bank["a"].acquire).result()


def test_no_token_may_send_a_record(bank):
    bank.output("key", "client", "app", "--admin", "*", "-o", "token")
    with concoord.proxy_for(Account)(f"{bank.bootstrap}?key={bank.folder}/token") as account:
        client, _ = proxy_parts(account)
        with pytest.raises(AccessDeniedError):
            client.call("__concoordrestore__", 0, b"", [])
        inner = [ACCOUNT, "a", "__concoordrestore__", b"", None]
        with pytest.raises(AccessDeniedError):
            client.call("__concoordtransaction__", inner)


def test_records_for_other_code_are_refused(bank):
    client, _ = proxy_parts(bank["a"])
    with pytest.raises(RuntimeError, match="an upgrade has come in between"):
        client.call("__concoordrestore__", 0, b"", [])


@pytest.mark.long
def test_point_with_the_code_of_a_release_that_was_rolled_back(bank):
    bank.edit("    note: str\n", "    note: str\n    fee: int = 0\n")
    bank.ask("upgrade", ACCOUNT)
    bank["a"].book(5)
    selection = "Account", "a", "--at", bank.archived()
    bank["a"].wreck()
    bank.ask("upgrade", "--rollback")
    assert "add --rollback" in bank.repair(*selection).stderr
    assert bank.repair(*selection, "--rollback").returncode == 0
    assert bank["a"].summary() == (105, [5])


def test_repair_needs_a_time_in_the_past(bank):
    bank.archived()
    assert "before the damage" in bank.repair("Account", "a").stderr
    assert "in the future" in bank.repair("Account", "a", "--at=9000-01-01").stderr


@pytest.mark.long
def test_object_with_another_container_than_the_present_code_is_refused(bank):
    bank.edit("self.lock = DLock()", "self.lock = DLock()\n        self.tags = []")
    bank.ask("upgrade", ACCOUNT)
    bank["a"].book(5)
    bank.ask("snapshot", "save", "with-list")
    # An upgrade accepts the new container, since the cluster then has no object with the old one.
    concoord.remove(bank["a"])
    concoord.remove(bank[""])
    bank.edit("self.tags = []", "self.tags = set()")
    bank.ask("upgrade", ACCOUNT)

    words = "objects", "restore", "Account", "a", "--backup", "with-list", "-b", bank.bootstrap
    for options in (), ("--rollback",):
        done = bank.run(*words, *options)
        assert done.returncode == 4
        assert "the backup's objects of Account have a list in the attribute 'tags'" in done.stderr
        assert "Nothing was restored" in done.stderr
    assert not concoord.exists(bank["a"])

    migration = "    @concoord.migration(1)\n    def to_set(self): self.tags = set(self.tags)\n\n"
    bank.edit("    def wreck", f"{migration}    def wreck")
    bank.edit("return self.balance, [", "return self.tags, [")
    bank.ask("upgrade", ACCOUNT)
    bank.output(*words)
    assert bank["a"].summary() == (set(), [5])
