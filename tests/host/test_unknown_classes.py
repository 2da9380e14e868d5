"""Arguments whose classes the worker lacks, and models whose validators change their values."""

import dataclasses
import enum
import warnings
from typing import NamedTuple

import attrs
import blog
import pydantic
import pytest
from blog import Draft, Login, Pin, Post, Tag
from support.frames import WorkerProcess

import concoord
from concoord import standin
from concoord.exception import ConcoordWarning
from concoord.testing import Cluster, LocalObjects

pytestmark = pytest.mark.filterwarnings("error::concoord.exception.ConcoordWarning")


class NewTag(Tag):
    pass


class NewDraft(Draft):
    pass


class CheckedDraft(Draft):
    captcha: str = ""


class LongTag(pydantic.BaseModel):
    name: str


class Sketch(pydantic.BaseModel):
    title: str
    tags: list[LongTag]


@dataclasses.dataclass
class Writer:
    name: str


@dataclasses.dataclass
class Author:
    name: str


@dataclasses.dataclass
class Outline:
    title: int
    tags: list[Tag]


@dataclasses.dataclass(frozen=True)
class FrozenWriter:
    name: str


@attrs.define
class Image:
    url: str


class Place(NamedTuple):
    x: int


class Feeling(enum.Enum):
    GLAD = 1


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, Post) as cluster:
        yield cluster


@pytest.fixture(params=[pytest.param("cluster", marks=pytest.mark.cluster), "local"])
def post(request):
    if request.param == "local":
        yield LocalObjects(Post).get(Post)
        return
    address = request.getfixturevalue("cluster").address
    with concoord.proxy_for(Post)(address, name=request.node.name) as proxy:
        yield proxy


def losing(sent, place=""):
    """Expect the refusal of an instance of this class, which would lose its class."""
    text = f"{place} could get only an instance of \\w+ in place of {__name__}.{sent.__name__}, so"
    return pytest.raises(TypeError, match=text)


@pytest.mark.parametrize(
    ("cls", "lost", "place"),
    [
        (NewDraft, NewDraft, "the parameter 'draft' of Post.save"),
        (Draft, NewTag, "a field of Draft"),
    ],
)
def test_argument_that_would_lose_its_class_is_refused(post, cls, lost, place):
    post.keep("before")
    with losing(lost, place):
        post.save(cls(title="t", tags=[NewTag(name="a")]))
    assert post.kept() == "before"


def test_argument_of_a_constructor_is_refused_too(post):
    with losing(NewDraft):
        concoord.create(post, NewDraft(title="t"))
    assert not concoord.exists(post)


def test_class_with_the_same_name_in_another_module_gives_no_warning(post):
    assert post.show(Author("ann")) == repr([blog.Author("ann")])


def test_conversion_that_is_not_used_gives_no_warning_of_a_lost_class(post):
    # The tag fits its annotation, but the title is invalid. So the whole value stays as it is.
    with pytest.warns(ConcoordWarning) as warned:
        post.save(Outline(7, [NewTag(name="a")]))
    assert all("gets a stand-in" in str(it.message) for it in warned)


def test_annotations_lead_through_containers_and_unions(post):
    ann = blog.Author("ann")
    shown = post.show(
        Author("ann"),
        images={ann: [Image("u"), None]},
        pair=(Place(1), blog.Mood.GLAD),
        bundle={"author": Author("ann")},
        one=Author("ann"),
        other=Draft(title="t"),
    )
    images = {ann: [blog.Image("u"), None]}
    pair = blog.Place(1), blog.Mood.GLAD
    assert shown == repr([ann, images, pair, {"author": ann}, ann, Draft(title="t")])
    with losing(NewDraft, "the parameter 'others' of Post.show"):
        post.show(ann, other=NewDraft(title="t"))


def test_argument_that_may_be_a_stored_key_stays_a_stand_in(post):
    with pytest.warns(ConcoordWarning, match="stand-in"):
        shown = post.show(FrozenWriter("ann"), pair=(blog.Place(1), Feeling.GLAD))
    assert "FrozenWriter" in shown
    assert "Feeling" in shown


@pytest.mark.parametrize(
    ("method", "value", "name"),
    [
        ("save", CheckedDraft(title="t", captcha="x"), "CheckedDraft"),
        ("save", Sketch(title="t", tags=[LongTag(name="too long")]), "LongTag"),
        ("save", Writer("ann"), "Writer"),
        ("keep", [{"a": NewDraft(title="t")}], "NewDraft"),
    ],
)
def test_argument_that_fits_no_annotation_stays_whole_and_warns(post, method, value, name):
    with pytest.warns(ConcoordWarning) as warned:
        getattr(post, method)(value)
    texts = [str(it.message) for it in warned]
    assert any(f"of Post.{method} gets a stand-in for {__name__}.{name}" in it for it in texts)
    assert {it.filename for it in warned} == {__file__}
    assert post.kept() == value


@pytest.mark.heavy
def test_version_5_drops_a_field_that_the_class_lacks(capfd):
    origin = standin.Origin(standin.DATACLASS, False, False, "blog", "Draft")
    newer = standin.Record(origin, {"title": "t", "summary": "s"}, {"__unset__": []})
    with WorkerProcess("blog.Post", version=5) as worker:
        worker.call("save", newer)
        assert worker.call("shown") == "Draft(title='t', tags=[])"
    assert "Draft lacks the field 'summary'" in capfd.readouterr().err


def test_only_a_filter_for_its_class_makes_a_warning_an_error(post):
    with pytest.raises(ConcoordWarning):
        post.keep(Writer("ann"))
    with warnings.catch_warnings(record=True) as warned:
        warnings.resetwarnings()
        warnings.simplefilter("error")
        post.keep(Writer("bob"))
    assert [it.category for it in warned] == [ConcoordWarning]
    assert post.kept() == Writer("bob")


def test_validator_of_a_field_may_change_its_length(post):
    login = Login(password="secret", codes=["ab"], key="k")
    post.keep(login)
    assert post.kept() == login
    with pytest.raises(pydantic.ValidationError, match="string_too_long"):
        post.keep(login.model_copy(update={"name": "no validator"}))


def test_validator_of_a_model_may_do_so_with_a_warning(post):
    with pytest.warns(ConcoordWarning, match="a field of Pin breaks its length"):
        post.keep(Pin(digits="1234"))
    assert post.kept().digits == "hash(1234)"


@pytest.mark.heavy
@pytest.mark.parametrize("version", [4, 5])
def test_warning_of_a_lost_class_needs_version_5(version, capfd):
    with WorkerProcess("blog.Post", version=version) as worker:
        worker.call("save", NewDraft(title="t"))
        assert worker.call("shown") == "Draft(title='t', tags=[])"
    # A worker logs each warning that it adds to a reply.
    assert ("loses its class" in capfd.readouterr().err) == (version == 5)


@pytest.mark.heavy
def test_calls_of_version_3_keep_their_results():
    with WorkerProcess("blog.Post", version=3) as worker:
        worker.call("save", NewDraft(title="t"))
        assert worker.call("shown") == "NewDraft(title='t', tags=[])"
        refusal = worker.call("keep", Login(password="secret")).error
        assert isinstance(refusal, pydantic.ValidationError)
