"""An edit of comments, docstrings or formatting migrates nothing."""

import pytest
from support.cluster import DURABLE, Cluster
from support.folders import OPEN, SHOP

import concoord
from concoord._host.code.syntax import has_same_statements

# The worker can't list the types in the records of an object that has its own format.
OPAQUE = SHOP + "\n    def __getstate__(self): return vars(self)\n"
COUNTING = SHOP + "\n    def __concoord_migrate__(self): self.items.append('migrated')\n"


def commented(source):
    return "# A comment.\n" + source.replace("class Cart:", 'class  Cart:\n    "A docstring."')


@pytest.mark.parametrize(
    ("new", "is_same"),
    [
        ({"shop.py": commented(SHOP).encode()}, True),
        ({"concoord/notes/earlier_files.py": b"# {}"}, True),
        ({"shop.py": SHOP.replace("[]", "[1]").encode()}, False),
        ({"shop.py": b"("}, False),
        ({"other.py": b""}, False),
        ({"concoord/former_names.py": b"# other"}, False),
    ],
)
def test_only_comments_docstrings_formatting_and_notes_are_ignored(new, is_same):
    old = {"shop.py": SHOP.encode(), "concoord/former_names.py": b"# {}"}
    assert has_same_statements(old, old | new) == is_same


@pytest.mark.long
def test_folder_saves_no_backup(project):
    project.write("shop.py", OPAQUE)
    project.output(OPEN + "cart.add('x' * 2**21)")
    project.write("shop.py", commented(OPAQUE))
    done = project.python("-c", OPEN + "print(cart.add(1))")
    assert (done.stdout, done.stderr) == ("2\n", "")
    assert not list(project.data.glob("*/backup-*"))

    project.write("shop.py", OPAQUE + "EDITION = 2")
    assert "The data before the migration" in project.python("-c", OPEN).stderr


@pytest.mark.long
def test_cluster_runs_no_hook_and_rolls_back_without_force(tmp_path):
    def upgrade(*words):
        done = cluster.run("upgrade", *words, "-b", cluster.bootstrap)
        assert done.returncode == 0, done.stderr
        return done.stderr

    (tmp_path / "shop.py").write_text(COUNTING)
    with Cluster(tmp_path, DURABLE) as cluster:
        cluster.start("shop.Cart", 3)
        with concoord.connect(cluster.bootstrap) as cart:
            cart.add(1)
            (tmp_path / "shop.py").write_text(commented(COUNTING))
            assert "No object needed a migration" in upgrade("shop.Cart")
            assert "No object needed a migration" in upgrade("--rollback")
            assert cart.show() == [1]

            (tmp_path / "shop.py").write_text(COUNTING + "EDITION = 2")
            upgrade("shop.Cart")
            assert cart.show() == [1, "migrated"]
        cluster.compare()
