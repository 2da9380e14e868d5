// What the console shows, and how its user signs in. The gateway writes both into the page.

/** Whether the data is in a folder. A folder has no members, addresses or leader. */
export const IS_FOLDER = document.body.dataset.place === "folder";

/** Whether `concoord console` serves the page. Its user has a link, and knows no token or gateway. */
export const HAS_LINK = document.body.dataset.access === "link";

/** Whether the user may do everything, as the owner of a folder may. */
export const HAS_ALL_RIGHTS = IS_FOLDER && HAS_LINK;

/** The noun for the place of the data. */
export const PLACE = IS_FOLDER ? "folder" : "cluster";
