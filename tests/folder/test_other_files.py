"""Files of others in a data folder."""

from __future__ import annotations

from support.folders import OPEN, Project


def test_hidden_files_are_ignored_in_a_new_folder_and_all_files_beside_data(
    project: Project,
) -> None:
    (project.data / ".git").mkdir(parents=True)
    (project.data / ".gitkeep").touch()
    assert project.output(OPEN + "print(cart.add(1))") == "1"

    (project.data / "photos").mkdir()
    (project.data / "concoord-open" / "notes").mkdir()
    names = ".DS_Store", "notes.tmp", "log-1 copy", "identity.bak", "photos/a", "\udcff"
    for name in names:
        (project.data / name).write_text("mine")
    assert project.output(OPEN + "print(cart.add(2))") == "2"
    assert [(project.data / name).read_text() for name in names] == ["mine"] * len(names)


def test_folder_of_another_program_with_similar_names_is_refused(project: Project) -> None:
    project.data.mkdir()
    names = ["identity", "log-1.tmp", "notes.tmp"]
    for name in names:
        (project.data / name).write_text("mine")
    assert "contains notes.tmp" in project.error(OPEN)
    assert sorted(file.name for file in project.data.iterdir()) == names
